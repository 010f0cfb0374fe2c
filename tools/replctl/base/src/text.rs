//! Keeps the text of other accounts, such as the names of files and processes, from acting on a
//! terminal or a log.

use std::io::Write;

use repl_cluster::host::journal;
pub use repl_cluster::host::journal::Priority;

/// Replaces the standard macro, so that no message can act on a terminal. Other crates get it with
/// `#[macro_use] extern crate repl_base`.
#[macro_export]
macro_rules! eprintln {
    () => { $crate::text::to_stderr("\n") };
    ($($words:tt)+) => { $crate::text::to_stderr(&(format!($($words)+) + "\n")) };
}

/// Writes `text` to stderr, escaped as by [`lines`]. A message that begins with `PROGRAM: warning: `
/// is a warning in systemd's journal too.
pub fn to_stderr(text: &str) {
    journal::write(priority_of(text), &lines(text));
}

fn priority_of(text: &str) -> Priority {
    match text.split_once(": ") {
        Some((_, message)) if message.starts_with("warning: ") => Priority::Warning,
        _ => Priority::Info,
    }
}

/// Writes one line of `replctl` to stderr, with that priority in systemd's journal.
pub fn log(priority: Priority, message: &str) {
    journal::write(priority, &format!("replctl: {}\n", line(message)));
}

/// Like [`to_stderr`], for text with escape sequences of our own. The caller escapes all other text.
/// A lost terminal is no error, because it must not stop a command half way.
pub fn styled_to_stderr(text: &str) {
    let _ = std::io::stderr().write_all(text.as_bytes());
}

/// Whether a terminal obeys the character, or changes the order of the text around it.
fn is_active(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes all active characters but `kept`. JSON has the same notation, and keeps its meaning.
pub(crate) fn escaped_except(text: &str, kept: &[char]) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match is_active(c) && !kept.contains(&c) {
            true => shown += &format!("\\u{:04x}", u32::from(c)),
            false => shown.push(c),
        }
    }
    shown
}

/// Returns text that has only its line breaks and tabs.
pub fn lines(text: &str) -> String {
    escaped_except(text, &['\n', '\t'])
}

/// Returns text that cannot pose as a further line.
pub fn line(text: impl std::fmt::Display) -> String {
    escaped_except(&text.to_string(), &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "Büro\x1b[2J\r\u{9b}\u{202e}\nok";

    #[test]
    fn a_name_neither_moves_the_cursor_nor_begins_a_line() {
        assert_eq!(line(NAME), r"Büro\u001b[2J\u000d\u009b\u202e\u000aok");
        assert_eq!(lines(NAME).lines().count(), 2);
    }

    #[test]
    fn only_the_label_after_the_program_makes_a_warning() {
        assert_eq!(priority_of("replctl: warning: a"), Priority::Warning);
        assert_eq!(priority_of("replctl: fsck: warning: a"), Priority::Info);
    }

    #[test]
    fn json_keeps_its_meaning() {
        let json = lines(&serde_json::to_string_pretty(&[NAME]).unwrap());
        assert_eq!(serde_json::from_str::<[String; 1]>(&json).unwrap(), [NAME]);
    }
}
