//! Shell quoting, for commands that messages ask the user to paste.

/// Returns `word` as a single shell word, in quotes if necessary.
#[must_use]
pub fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@%+,[]".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_quoted_if_it_is_empty_or_has_any_special_character() {
        assert_eq!(
            ["a-_./:=@%+,[]", "", "it's"].map(quoted),
            ["a-_./:=@%+,[]", "''", "'it'\\''s'"]
        );
        for special in " $`\"\\;&|<>()*?~#!\n\u{e4}".chars() {
            assert_eq!(quoted(&format!("a{special}")), format!("'a{special}'"));
        }
    }
}
