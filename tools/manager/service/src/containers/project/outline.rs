//! Finds keys and values in a Compose file.
//!
//! Docker does not record `env_file`, `include` or `profiles`. No container's settings come from
//! here.

use serde_json::Value;

/// The documents of a file, with their aliases and merge keys resolved.
pub(super) struct Outline(Value);

/// Adds each value whose keys match to `found`. The items of a list have the keys of that list.
fn collect<'a>(
    value: &'a Value,
    keys: &mut Vec<&'a str>,
    is_at: &dyn Fn(&[&str]) -> bool,
    found: &mut Vec<&'a Value>,
) {
    found.extend(is_at(keys).then_some(value));
    for item in value.as_array().into_iter().flatten() {
        collect(item, keys, is_at, found);
    }
    for (key, inner) in value.as_object().into_iter().flatten() {
        keys.push(key);
        collect(inner, keys, is_at, found);
        keys.pop();
    }
}

impl Outline {
    /// The parser limits the nesting and the expansion of aliases. An error has only its line,
    /// because the parser's message quotes the file, which may have passwords.
    pub(super) fn parse(text: &str) -> Result<Self, u64> {
        // A large project may use one anchor in each of its services.
        let options = serde_saphyr::options! {
            budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false },
        };
        let documents = serde_saphyr::from_str_multiple_with_options(text, options);
        let documents = documents.map_err(|error| error.location().map_or(1, |at| at.line()))?;
        Ok(Self(Value::Array(documents)))
    }

    fn values(&self, is_at: &dyn Fn(&[&str]) -> bool) -> Vec<&Value> {
        let mut found = Vec::new();
        collect(&self.0, &mut Vec::new(), is_at, &mut found);
        found
    }

    pub(super) fn has(&self, is_at: impl Fn(&[&str]) -> bool) -> bool {
        !self.values(&is_at).is_empty()
    }

    /// Returns the single values and the items of the lists at these keys.
    pub(super) fn words(&self, is_at: impl Fn(&[&str]) -> bool) -> impl Iterator<Item = &str> {
        let words = self.values(&is_at).into_iter().filter_map(Value::as_str);
        words.filter(|word| !word.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_list_gives_its_words() {
        let text = "\u{feff}services:\n  a:\n    env_file: one # two\n# c:\n  'b':\n    env_file:\n    - \"t o\"\n    \
                    - path: three\n      required: false\n    image: x:1\n  d:\n    env_file: [four, 'five']\n";
        let outline = Outline::parse(&text.replace('\n', "\r\n")).unwrap();
        let words =
            outline.words(|keys| matches!(keys, [.., "env_file"] | [.., "env_file", "path"]));
        assert_eq!(
            Vec::from_iter(words),
            ["one", "t o", "three", "four", "five"]
        );
        assert!(outline.has(|keys| keys == ["services", "b", "image"]));
        assert!(!outline.has(|keys| keys == ["services", "c"]));
    }

    #[test]
    fn braces_and_anchors_hide_no_key() {
        let text = "x-a: &a {env_file: one}\nservices:\n  b:\n    <<: *a\n    ports: !reset []\n";
        let outline = Outline::parse(text).unwrap();
        let words = outline.words(|keys| keys == ["services", "b", "env_file"]);
        assert_eq!(Vec::from_iter(words), ["one"]);
    }

    #[test]
    fn a_syntax_error_or_endless_nesting_is_refused_with_its_line() {
        assert_eq!(Outline::parse("a: 1\nb: c: d\n").err(), Some(2));
        assert_eq!(Outline::parse(&"[".repeat(100_000)).err(), Some(1));
    }
}
