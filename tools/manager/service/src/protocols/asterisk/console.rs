//! A lasting connection to Asterisk's console. Each new one costs Asterisk a thread and two log lines.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use repl_base::system::socket;
use servers::asterisk::{COUNT_COMMAND as COMMAND, SOCKET};

const TIMEOUT: Duration = Duration::from_secs(2);
/// The list has a line for each channel.
const ANSWER_BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub(crate) struct Console(Option<UnixStream>);

impl Console {
    /// Returns the output of [`COMMAND`]. After a failure, the next call connects again.
    pub(super) fn show_channels(&mut self) -> Option<String> {
        self.exchange(COMMAND)
    }

    /// Returns the output of any command. Its end has no mark, so a count follows it.
    pub(super) fn ask(&mut self, command: &str) -> Option<String> {
        self.exchange(&format!("{command}\0core show calls"))
    }

    fn exchange(&mut self, commands: &str) -> Option<String> {
        let mut stream = self.0.take().or_else(|| connect(SOCKET))?;
        stream.write_all(format!("{commands}\0").as_bytes()).ok()?;
        let shown = read_until(&stream, " processed\n")?;
        self.0 = Some(stream);
        Some(shown)
    }
}

fn connect(path: &str) -> Option<UnixStream> {
    let stream = socket::connect(path.as_ref(), TIMEOUT).ok()?;
    // The greeting has the host's name, the process id and the version.
    read_until(&stream, "\n")?;
    Some(stream)
}

fn read_until(mut stream: &UnixStream, end: &str) -> Option<String> {
    let (mut text, mut buffer, began) = (Vec::new(), [0; 4096], Instant::now());
    while !text.ends_with(end.as_bytes()) {
        let length = stream.read(&mut buffer).ok()?;
        if length == 0 || text.len() > ANSWER_BYTES_MAX || began.elapsed() > TIMEOUT {
            return None;
        }
        text.extend(buffer[..length].iter().filter(|byte| **byte != 0));
    }
    Some(String::from_utf8_lossy(&text).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn one_connection_serves_several_counts_and_a_link_is_not_followed() {
        const SHOWN: &str = "2 active channels\n1 active call\n1 call processed\n";
        let dir = tempfile::TempDir::new().unwrap();
        let [socket, link] = ["socket", "link"].map(|name| dir.path().join(name));
        let listener = UnixListener::bind(&socket).unwrap();
        std::os::unix::fs::symlink(&socket, &link).unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for answer in ["pbx/7/20.1\n\0", SHOWN, SHOWN] {
                stream.write_all(answer.as_bytes()).unwrap();
                stream.read_exact(&mut [0; COMMAND.len() + 1]).unwrap();
            }
        });
        assert!(connect(link.to_str().unwrap()).is_none());
        let mut console = Console(Some(connect(socket.to_str().unwrap()).unwrap()));
        for expected in [Some(SHOWN), Some(SHOWN), None] {
            assert_eq!(console.show_channels().as_deref(), expected);
        }
    }
}
