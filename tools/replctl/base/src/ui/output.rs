//! Writes to stdout, and wraps lines for terminals. A closed pipe is not an error.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use console::measure_text_width as width;
use repl_cluster::manager::admin::service::CallShare;

use crate::{Failure, text};

/// Whether stdout still has a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    Open,
    Closed,
}

/// Writes `text` with its control characters escaped, and flushes it.
pub fn print(text: &str) -> Result<Reader, Failure> {
    write(&text::lines(text))
}

/// Like [`print`], for a status with colours. `repld` has cleaned the texts in its reports.
pub fn print_styled(text: &str) -> Result<Reader, Failure> {
    write(&text::escaped_except(text, &['\n', '\t', '\x1b']))
}

fn write(text: &str) -> Result<Reader, Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(Reader::Open),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Reader::Closed),
        Err(error) => Err(Failure::Output(error)),
    }
}

static IS_BRIEF: AtomicBool = AtomicBool::new(false);

/// Chooses the short screens for this process.
pub fn set_brief(is_brief: bool) {
    IS_BRIEF.store(is_brief, Ordering::Relaxed);
}

/// Whether screens leave their details out, as they do on a terminal without `--verbose`.
pub fn is_brief() -> bool {
    IS_BRIEF.load(Ordering::Relaxed)
}

/// The width to which lines are wrapped.
const COLUMNS: usize = 80;

/// Wraps `text` if stdout is a terminal. Scripts get one unwrapped line per item.
pub fn readable(text: String) -> String {
    if io::stdout().is_terminal() {
        fold(&text)
    } else {
        text
    }
}

/// Prints a line of a long command. A lost terminal must not stop that command.
pub fn say(text: &str) {
    let _ = print(&readable(format!("{text}\n")));
}

/// Wraps long lines between words. Continuation lines are indented to the last table column.
pub(crate) fn fold(text: &str) -> String {
    let mut out = String::new();
    for line in text.lines() {
        let (mut at, below) = (0, last_column(line));
        for word in line.split_inclusive(' ') {
            let wide = width(word.trim_end());
            // A word that is too long for that indentation gets a smaller one.
            let next = if below + wide > COLUMNS { 4 } else { below };
            if wide > 0 && at > next && at + wide > COLUMNS {
                out.truncate(out.trim_end().len());
                at = next;
                out.push('\n');
                out.push_str(&" ".repeat(at));
            }
            out.push_str(word);
            at += width(word);
        }
        out.push('\n');
    }
    out
}

/// Returns the offset of a line's last table column. Two or more spaces separate columns.
fn last_column(line: &str) -> usize {
    let start = line.rfind("  ").map_or(0, |spaces| spaces + 2);
    width(&line[..start])
}

/// Formats a value as JSON: indented if `pretty`, otherwise on one line.
pub fn to_json<T: serde::Serialize>(value: &T, pretty: bool) -> Result<String, Failure> {
    if pretty {
        serde_json::to_string_pretty(value)
    } else {
        serde_json::to_string(value)
    }
    .map_err(|error| failed!("cannot write JSON: {error}"))
}

/// Returns "1 call" or "3 calls".
pub fn calls(count: u32) -> String {
    counted(count.into(), "call")
}

/// Returns the clause that follows the number of calls, for a server that can recover them.
pub fn recovery(recovers_calls: Option<bool>, returning: Option<CallShare>) -> String {
    const STORED: &str = "; calls are stored for recovery";
    match (recovers_calls, returning) {
        (Some(true), Some(CallShare { count, total })) if count < total => {
            format!("{STORED}, but only {count} of {total} can be expected to return")
        }
        (Some(true), Some(CallShare { count, total })) if total > 0 => {
            format!("{STORED}, and {count} of {total} would return")
        }
        (Some(true), _) => STORED.to_owned(),
        (Some(false), _) => "; calls would not be recovered".to_owned(),
        (None, _) => String::new(),
    }
}

/// Returns "1 mark" or "3 marks".
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_continues_below_its_last_column() {
        let words = "word ".repeat(20);
        let text = format!("FAIL  address   {words}\nshort\n");
        let folded = fold(&text);
        let lines: Vec<_> = folded.lines().collect();
        assert_eq!(lines.len(), 3, "{folded}");
        assert!(lines.iter().all(|line| width(line) <= COLUMNS), "{folded}");
        assert!(
            lines[1].starts_with(&format!("{}word", " ".repeat(16))),
            "{folded}"
        );
        assert_eq!(lines[2], "short");
        let flat = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(flat(&folded), flat(&text));
    }

    #[test]
    fn a_long_word_has_a_line_of_its_own_and_colours_have_no_width() {
        let uri = format!("nbd+unix:///{}", "x".repeat(50));
        let row = format!("  data  32 GiB  \x1b[32mUpToDate\x1b[0m  1  {uri}");
        assert_eq!(
            fold(&row),
            format!("  data  32 GiB  \x1b[32mUpToDate\x1b[0m  1\n    {uri}\n")
        );
        let fits = format!("\x1b[32m{}\x1b[0m", "x".repeat(39));
        let fits = format!("{fits} {fits}");
        assert_eq!(fold(&fits), fits.clone() + "\n");
    }

    #[test]
    fn a_line_may_fill_the_last_column() {
        let lines = |length| fold(&format!("{} ä", "x".repeat(length))).lines().count();
        assert_eq!([78, 79].map(lines), [1, 2]);
    }

    #[test]
    fn a_wide_character_takes_two_columns() {
        let lines = |length| fold(&format!("{} 電", "x".repeat(length))).lines().count();
        assert_eq!([77, 78].map(lines), [1, 2]);
    }
}
