//! Aligns the columns of a table.

use std::io::Write;

use tabwriter::TabWriter;

/// Returns one line for each row, without a line end. Two spaces separate the columns, so an empty
/// first cell indents a row. Colours have no width, and wide characters take two columns.
pub fn lines<R: AsRef<[String]>>(rows: impl IntoIterator<Item = R>) -> Vec<String> {
    let row = |row: R| {
        let cells = row.as_ref().iter().map(|c| c.replace(['\t', '\n'], " "));
        Vec::from_iter(cells).join("\t") + "\n"
    };
    align(&String::from_iter(rows.into_iter().map(row)))
}

fn align(tabbed: &str) -> Vec<String> {
    let mut writer = TabWriter::new(Vec::new()).minwidth(0).ansi(true);
    let written = writer.write_all(tabbed.as_bytes()).ok();
    let bytes = (written.and(writer.into_inner().ok())).expect("a vector takes all bytes");
    let text = String::from_utf8_lossy(&bytes);
    text.lines()
        .map(|line| line.trim_end().to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_column_is_as_wide_as_its_widest_cell_on_the_screen() {
        let rows = [
            ["", "A", "B", "C"],
            ["", "\x1b[32mxyz\x1b[0m", "", ""],
            ["", "電話", "a\tb", "c"],
        ];
        assert_eq!(
            super::lines(rows.map(|row| row.map(str::to_owned))),
            ["  A     B    C", "  \x1b[32mxyz\x1b[0m", "  電話  a b  c"]
        );
    }
}
