//! Reads the keys and plain values of a Compose file by their indentation.
//!
//! Docker does not record `env_file`, `include` or `profiles`. No container's settings come from
//! here, so this reader may miss what needs a full YAML parser.

/// One key or list item.
struct Line {
    /// The keys that lead to the value.
    keys: Vec<String>,
    value: String,
}

pub(super) struct Outline(Vec<Line>);

fn unquoted(text: &str) -> &str {
    text.trim().trim_matches(['"', '\''])
}

impl Outline {
    pub(super) fn parse(text: &str) -> Self {
        let (mut open, mut lines) = (Vec::<(usize, &str)>::new(), Vec::new());
        for line in text.trim_start_matches('\u{feff}').lines() {
            let line = line.split(" #").next().unwrap_or_default().trim_end();
            let rest = line.trim_start().trim_start_matches("- ").trim_start();
            if rest.is_empty() || rest.starts_with('#') {
                continue;
            }
            let depth = line.len() - rest.len();
            open.retain(|(outer, _)| *outer < depth);
            let pair = rest
                .split_once(": ")
                .or(rest.strip_suffix(':').map(|key| (key, "")));
            open.extend(pair.map(|(key, _)| (depth, unquoted(key))));
            lines.push(Line {
                keys: open.iter().map(|(_, key)| (*key).to_owned()).collect(),
                value: pair.map_or(rest, |(_, value)| value).trim().to_owned(),
            });
        }
        Self(lines)
    }

    fn values(&self, is_at: impl Fn(&[&str]) -> bool) -> impl Iterator<Item = &str> {
        let lines = self
            .0
            .iter()
            .filter(move |line| is_at(&Vec::from_iter(line.keys.iter().map(String::as_str))));
        lines.map(|line| line.value.as_str())
    }

    pub(super) fn has(&self, is_at: impl Fn(&[&str]) -> bool) -> bool {
        self.values(is_at).next().is_some()
    }

    /// Returns the single values and the items of the lists at these keys.
    pub(super) fn words(&self, is_at: impl Fn(&[&str]) -> bool) -> impl Iterator<Item = &str> {
        let items = self
            .values(is_at)
            .flat_map(|value| match value.strip_prefix('[') {
                Some(list) => list.trim_end_matches(']').split(',').collect(),
                None => vec![value],
            });
        items.map(unquoted).filter(|word| !word.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_list_gives_its_words() {
        let text = "\u{feff}services:\n  a:\n    env_file: one # two\n# c:\n  'b':\n    env_file:\n    - \"t o\"\n    \
                    - path: three\n      required: false\n    image: x:1\n  d:\n    env_file: [four, 'five']\n";
        let outline = Outline::parse(&text.replace('\n', "\r\n"));
        let words =
            outline.words(|keys| matches!(keys, [.., "env_file"] | [.., "env_file", "path"]));
        assert_eq!(
            Vec::from_iter(words),
            ["one", "t o", "three", "four", "five"]
        );
        assert!(outline.has(|keys| keys == ["services", "b", "image"]));
        assert!(!outline.has(|keys| keys == ["services", "c"]));
    }
}
