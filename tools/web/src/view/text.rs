//! Renders sentences and commands so that a line never ends inside a name, an option or an amount.
//! Marks the commands within sentences.

use maud::{Markup, html};

/// A longer word may wrap, because it might not fit on a phone.
const WORD_CHARS_MAX: usize = 24;
const UNITS: [&str; 10] = [
    "ms", "s", "min", "h", "days", "B", "KiB", "MiB", "GiB", "TiB",
];

/// The programs whose commands appear within sentences.
const PROGRAMS: [&str; 7] = [
    "replctl",
    "repl-fence",
    "repl-witness",
    "systemctl",
    "journalctl",
    "crm_mon",
    "mount",
];
/// The verbs and options that take an operand, which can be a plain word.
const WITH_OPERAND: [&str; 23] = [
    "-t",
    "-u",
    "add-volume",
    "certs",
    "confirm-stopped",
    "connect",
    "drop",
    "enable",
    "explain",
    "files",
    "help",
    "maintenance",
    "move",
    "remove-volume",
    "replace",
    "resize",
    "restart",
    "restore-vote",
    "return",
    "service",
    "start",
    "stop",
    "unfence",
];
/// The words with which a sentence continues where a verb or an operand could follow.
const PROSE: [&str; 14] = [
    "again", "and", "first", "for", "has", "here", "if", "in", "is", "on", "or", "there", "to",
    "with",
];
/// The characters that end a command within a sentence.
const PUNCTUATION: [char; 6] = [',', ';', ':', '.', ')', '`'];

/// Renders text from a user or a host, with its text direction isolated.
pub(super) fn name(text: &str) -> Markup {
    html! { bdi { (unbroken(text)) } }
}

/// Renders a sentence from a program like [`name`], and marks the commands in it.
pub(super) fn sentence(text: &str) -> Markup {
    let (words, mut parts) = (Vec::from_iter(text.split(' ')), Vec::new());
    let mut rest = words.as_slice();
    while !rest.is_empty() {
        let start = (0..rest.len()).find(|at| command_length(&rest[*at..]) > 0);
        let count = match start {
            Some(0) => command_length(rest),
            _ => start.unwrap_or(rest.len()),
        };
        parts.push((start == Some(0), rest[..count].join(" ")));
        rest = &rest[count..];
    }
    html! {
        bdi {
            @for (index, (is_command, part)) in parts.iter().enumerate() {
                @if index > 0 { " " }
                @if *is_command {
                    @let line = part.trim_end_matches(PUNCTUATION);
                    code { (unbroken(line.trim_start_matches('`'))) } (part[line.len()..].replace('`', ""))
                } @else {
                    (unbroken(part))
                }
            }
        }
    }
}

/// Returns the number of words of the command with which `words` begin, or 0 if there is none.
fn command_length(words: &[&str]) -> usize {
    let program = words[0].trim_start_matches('`');
    // "mount" is also a noun.
    if !PROGRAMS.contains(&program) || program == "mount" && words.get(1) != Some(&"-t") {
        return 0;
    }
    let continues = |(index, pair): &(usize, &[&str])| {
        let next = pair[1].trim_end_matches(PUNCTUATION);
        let is_expected = *index == 0 || WITH_OPERAND.contains(&pair[0]);
        let is_prose = match next.bytes().all(|b| b.is_ascii_lowercase()) {
            true => !is_expected || PROSE.contains(&next),
            false => next.starts_with('('),
        };
        !pair[0].ends_with(PUNCTUATION) && !is_prose
    };
    match words.windows(2).enumerate().take_while(continues).count() {
        0 => 0,
        arguments => 1 + arguments,
    }
}

/// Renders a command. It wraps on a narrow screen, and is copied as one line.
pub(super) fn command(text: &str) -> Markup {
    html! { pre { code { (unbroken(text)) } } }
}

/// Renders a line of `replctl status` as a paragraph, unless it is empty.
pub(super) fn status_line(line: &str) -> Markup {
    html! { @if !line.is_empty() { p { (sentence(&capitalised(line.trim()))) } } }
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
    fn the_commands_in_a_sentence_are_marked() {
        // The brackets enclose the commands.
        for marked in [
            "start repld; if that fails, [replctl check] there names the cause",
            "see [replctl help protect]; or use [mount -t replicator], unless the mount waits",
            "run [replctl status --all] there, or [replctl replace] on the Primary",
            "until you run [repl-fence unfence alpha]",
            "[replctl invalidate] discards it (then run [systemctl start repld@pbx]).",
            "replctl and repld differ",
        ] {
            let html = sentence(&marked.replace(['[', ']'], "")).into_string();
            let html = html.replace("<code>", "[").replace("</code>", "]");
            let tags = html.split('<').map(|part| part.split_once('>'));
            assert_eq!(
                String::from_iter(tags.flatten().map(|(_, text)| text)),
                marked
            );
        }
        assert_eq!(
            sentence("run `replctl return <b>`.").into_string(),
            "<bdi>run <code>replctl return &lt;b&gt;</code>.</bdi>"
        );
    }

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
