//! Renders sentences and commands so that a line never ends inside a name, an option or an amount.

use maud::{Markup, html};

/// A longer word may wrap, because it might not fit on a phone.
const WORD_CHARS_MAX: usize = 24;
const UNITS: [&str; 10] = [
    "ms", "s", "min", "h", "days", "B", "KiB", "MiB", "GiB", "TiB",
];

/// Renders text from a user or a host, with its text direction isolated.
pub(super) fn name(text: &str) -> Markup {
    html! { bdi { (unbroken(text)) } }
}

/// Renders a command. It wraps on a narrow screen, and is copied as one line.
pub(super) fn command(text: &str) -> Markup {
    html! { pre { code { (unbroken(text)) } } }
}

/// Renders a line of `replctl status` as a paragraph, unless it is empty.
pub(super) fn status_line(line: &str) -> Markup {
    html! { @if !line.is_empty() { p { (name(&capitalised(line.trim()))) } } }
}

pub(super) fn capitalised(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().map(|c| c.to_uppercase().to_string());
    first.unwrap_or_default() + chars.as_str()
}

/// Marks the words with a hyphen, and the numbers with a unit. Browsers would wrap inside both.
fn unbroken(text: &str) -> Markup {
    let mut words: Vec<String> = Vec::new();
    for word in text.split(' ') {
        let is_unit = UNITS.contains(&word.trim_end_matches([',', ';', ':', '.', ')']));
        match words.last_mut() {
            Some(number) if is_unit && number.ends_with(|c: char| c.is_ascii_digit()) => {
                number.extend([" ", word]);
            }
            _ => words.push(word.to_owned()),
        }
    }
    let is_kept = |word: &str| word.contains(['-', ' ']) && word.chars().count() <= WORD_CHARS_MAX;
    html! {
        @for (index, word) in words.iter().enumerate() {
            @if index > 0 { " " }
            @if is_kept(word) { span.word { (word) } } @else { (word) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_and_amounts_stay_on_one_line() {
        let html = unbroken("<a-b>  after 5.3 s: 2 calls on a-name-that-is-too-long-for-a-phone");
        assert_eq!(
            html.into_string()
                .replace("<span class=\"word\">", "[")
                .replace("</span>", "]"),
            "[&lt;a-b&gt;]  after [5.3 s:] 2 calls on a-name-that-is-too-long-for-a-phone"
        );
    }
}
