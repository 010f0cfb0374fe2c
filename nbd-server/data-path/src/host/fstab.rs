//! Parses the settings that mount a file system: fstab(5), and systemd's mount units.

/// A line of fstab. crypttab has the same layout. [`super::mount_table::unescape`] decodes a field.
#[derive(Debug, PartialEq, Eq)]
pub struct Line<'a> {
    /// The position in the file, from 1.
    pub number: usize,
    /// The device.
    pub source: &'a str,
    /// The mount point, or `none` for swap.
    pub point: &'a str,
    /// The type of file system. Empty if the line has none.
    pub kind: &'a str,
    /// The options, separated by commas. Empty if the line has none.
    pub options: &'a str,
}

/// Returns the lines that have at least two fields, without the comments.
pub fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    (1..).zip(text.lines()).filter_map(|(number, line)| {
        let mut fields = line.trim_start_matches('\u{feff}').split_ascii_whitespace();
        Some(Line {
            number,
            source: fields.next().filter(|first| !first.starts_with('#'))?,
            point: fields.next()?,
            kind: fields.next().unwrap_or_default(),
            options: fields.next().unwrap_or_default(),
        })
    })
}

/// Returns the last value of `key` in a mount or swap unit.
#[must_use]
pub fn unit_value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once('='));
    let (_, value) = pairs.rfind(|(name, _)| name.trim() == key)?;
    Some(value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_the_same_however_it_was_typed_and_saved() {
        let text = "\u{feff}/dev/a\t/a ext4  ro,nofail 0 2\r\n # b /b\r\n\r\nword\n  c /c\r\n";
        let found = lines(text).map(|line| (line.number, line.source, line.point, line.options));
        assert_eq!(
            Vec::from_iter(found),
            [(1, "/dev/a", "/a", "ro,nofail"), (5, "c", "/c", "")]
        );
    }

    #[test]
    fn the_last_value_of_a_unit_applies() {
        let unit = "[Mount]\r\nWhere=/a\r\nWhere = /b\r\n#Where=/c\r\n";
        let values = ["Where", "What"].map(|key| unit_value(unit, key));
        assert_eq!(values, [Some("/b"), None]);
    }
}
