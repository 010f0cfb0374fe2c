//! A lasting connection to FreeSWITCH's event socket. It takes the password from the server's own
//! settings, which follow the service; `fs_cli` would need a copy on each host.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::loaded::Loaded;
use super::returns::Dump;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The list of channels has about 1 KiB for each one.
const MESSAGE_BYTES_MAX: u64 = 32 << 20;
const HEADER_BYTES_MAX: u64 = 4096;

/// The server's connection to one phone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Leg {
    /// Whether it uses SIP and is answered, so that the server should have stored it.
    pub is_established: bool,
    /// Whether it runs no application, as before its bridge is set up again.
    pub is_waiting: bool,
}

/// The legs by their ids.
pub type Legs = BTreeMap<String, Leg>;

#[derive(Default)]
pub struct Console(Option<TcpStream>);

impl Console {
    /// Returns the output of a command. Connects again if the server was restarted.
    pub fn ask(&mut self, command: &str) -> Result<String, String> {
        self.ask_with(command, Loaded::read)
            .map_err(|error| format!("FreeSWITCH does not answer on its event socket ({error})"))
    }

    fn ask_with(&mut self, command: &str, loaded: impl Fn() -> Loaded) -> io::Result<String> {
        let is_open = |stream: &TcpStream| {
            let flags = nix::sys::socket::MsgFlags::MSG_DONTWAIT;
            let fd = std::os::fd::AsRawFd::as_raw_fd(stream);
            nix::sys::socket::recv(fd, &mut [0], flags) == Err(nix::errno::Errno::EAGAIN)
        };
        let mut stream = match self.0.take().filter(is_open) {
            Some(stream) => stream,
            None => connect(&loaded())?,
        };
        stream.write_all(format!("api {command}\n\n").as_bytes())?;
        let output = receive(&stream, "Content-Type: api/response")?;
        self.0 = Some(stream);
        Ok(output)
    }

    pub fn legs(&mut self) -> Result<Legs, String> {
        legs(&self.ask("show channels as json")?)
            .ok_or_else(|| "FreeSWITCH does not list its channels".to_owned())
    }

    /// Returns the state of a leg, or `None` if it has ended.
    pub fn dump(&mut self, id: &str) -> Result<Option<Dump>, String> {
        self.ask(&format!("uuid_set_media_stats {id}"))?;
        self.ask(&format!("uuid_dump {id}")).map(Dump::new)
    }

    /// Hangs up a waiting leg if it was recovered, and the other phone has hung up during the outage.
    /// The server would keep such a leg, and a carrier would charge for it.
    pub fn end_if_abandoned(&mut self, id: &str) -> Result<(), String> {
        if self.ask(&format!("uuid_getvar {id} recovered"))? == "true" {
            let other = self.ask(&format!("uuid_getvar {id} signal_bond"))?;
            if self.ask(&format!("uuid_exists {}", repl_base::text::line(other)))? == "false" {
                self.ask(&format!("uuid_kill {id}"))?;
            }
        }
        Ok(())
    }

    /// Completes the open recordings. A kill would lose their buffers, and their lengths.
    pub fn close_recordings(&mut self) -> Result<(), String> {
        for id in self.legs()?.keys() {
            self.ask(&format!("uuid_record {id} stop all"))?;
        }
        Ok(())
    }

    /// Returns the SIP settings, even if a script or a web server provides them.
    pub fn sip_settings(&mut self) -> Result<Loaded, String> {
        let command = "xml_locate configuration configuration name sofia.conf";
        self.ask(command).map(Loaded)
    }
}

fn connect(loaded: &Loaded) -> io::Result<TcpStream> {
    let unset = || io::Error::other("event_socket.conf.xml is not loaded");
    let (address, password) = loaded.console().ok_or_else(unset)?;
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    receive(&stream, "Content-Type: auth/request")?;
    let entities = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&apos;", "'"),
        ("&amp;", "&"),
    ];
    let decode = |text: String, (entity, plain)| text.replace::<&str>(entity, plain);
    let password = entities.into_iter().fold(password.to_owned(), decode);
    stream.write_all(format!("auth {password}\n\n").as_bytes())?;
    receive(&stream, "Reply-Text: +OK accepted")?;
    Ok(stream)
}

/// Reads until a deadline, however slowly the bytes arrive.
struct Until<'a>(&'a TcpStream, Instant);

impl Read for Until<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.1.checked_duration_since(Instant::now());
        self.0
            .set_read_timeout(Some(left.ok_or(io::ErrorKind::TimedOut)?))?;
        self.0.read(buffer).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
            _ => error,
        })
    }
}

/// Returns the body of the next message, which must have the header line `expected`.
fn receive(stream: &TcpStream, expected: &str) -> io::Result<String> {
    let mut reader = BufReader::new(Until(stream, Instant::now() + TIMEOUT));
    let lines = reader.by_ref().take(HEADER_BYTES_MAX).lines();
    let header = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let header = header.collect::<io::Result<Vec<_>>>()?;
    if !header.iter().any(|line| line == expected) {
        return Err(io::Error::other("access is refused"));
    }
    let length = |line: &String| line.strip_prefix("Content-Length: ")?.parse().ok();
    let (length, mut body) = (header.iter().find_map(length).unwrap_or(0), Vec::new());
    if reader
        .take(MESSAGE_BYTES_MAX.min(length))
        .read_to_end(&mut body)? as u64
        != length
    {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

fn legs(shown: &str) -> Option<Legs> {
    #[derive(Deserialize)]
    struct Channel {
        uuid: String,
        name: String,
        state: String,
        callstate: String,
    }
    #[derive(Deserialize)]
    struct Channels {
        #[serde(default)]
        rows: Vec<Channel>,
    }
    let leg = |channel: Channel| {
        // The called side of a recovered bridge stays DOWN.
        let is_answered = ["ACTIVE", "HELD", "UNHELD"].contains(&channel.callstate.as_str())
            || channel.callstate == "DOWN" && channel.state == "CS_EXCHANGE_MEDIA";
        (
            channel.uuid,
            Leg {
                is_established: is_answered && channel.name.starts_with("sofia/"),
                is_waiting: channel.state == "CS_RESET",
            },
        )
    };
    let channels: Channels = serde_json::from_str(shown).ok()?;
    Some(channels.rows.into_iter().map(leg).collect())
}

#[cfg(test)]
mod tests;
