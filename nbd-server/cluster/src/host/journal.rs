//! Gives the lines on stderr their priority in systemd's journal, with the prefix of sd-daemon(3).
//! A terminal, a pipe or a file gets no prefix.

use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// The priority of a line, with its number in syslog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    Error = 3,
    Warning = 4,
    Info = 6,
    Debug = 7,
}

/// Whether stderr leads to the journal. A child inherits the variable even if its stderr is a pipe,
/// so the variable names the stream.
static IS_STDERR: LazyLock<bool> = LazyLock::new(|| {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| {
        nix::sys::stat::fstat(io::stderr())
            .is_ok_and(|own| stream == format!("{}:{}", own.st_dev, own.st_ino))
    })
});

/// Writes whole lines to stderr. A lost terminal or log is no error, because it must not stop a
/// command half way.
pub fn write(priority: Priority, text: &str) {
    let _ = Lines(io::stderr(), priority).write_all(text.as_bytes());
}

fn prefixed(priority: Priority, text: &[u8]) -> Vec<u8> {
    let prefix = [b'<', b'0' + priority as u8, b'>'];
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    Vec::from_iter(lines.flat_map(|line| prefix.iter().chain(line)).copied())
}

/// A writer that leads to stderr. Each write must consist of whole lines.
#[derive(Debug)]
pub struct Lines<W>(W, Priority);

impl<W: Write> Write for Lines<W> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        // Without a prefix, a line has the unit's `SyslogLevel=`, which is "info" by default.
        match self.1 != Priority::Info && *IS_STDERR {
            true => self.0.write_all(&prefixed(self.1, text))?,
            false => self.0.write_all(text)?,
        }
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Wraps the writer of a `tracing` subscriber, and gives each event the priority of its level.
#[derive(Debug)]
pub struct ByLevel<M>(pub M);

impl<'a, M: MakeWriter<'a>> MakeWriter<'a> for ByLevel<M> {
    type Writer = Lines<M::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        Lines(self.0.make_writer(), Priority::Info)
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        let priority = match *event.level() {
            Level::ERROR => Priority::Error,
            Level::WARN => Priority::Warning,
            Level::INFO => Priority::Info,
            _ => Priority::Debug,
        };
        Lines(self.0.make_writer(), priority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_a_message_has_the_prefix() {
        assert_eq!(prefixed(Priority::Error, b"a\nb\n"), b"<3>a\n<3>b\n");
    }
}
