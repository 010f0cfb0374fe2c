//! A client for the socket of this host's Docker. Unlike `docker`, it starts no program, and never
//! pulls a missing image.
//!
//! With HTTP/1.0, a body has no chunks, and ends with its connection.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::ANSWER_TIMEOUT;

const SOCKET: &str = "/var/run/docker.sock";
const HEAD_BYTES_MAX: usize = 16 << 10;
const BODY_BYTES_MAX: u64 = 32 << 20;
/// Some storage drivers copy the whole image for each new container.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);
const NOT_FOUND: u16 = 404;

/// Returns the status, and the connection at the start of the body.
fn exchange(
    method: &str,
    path: &str,
    body: &str,
    limit: Duration,
) -> io::Result<(u16, UnixStream)> {
    let mut stream = UnixStream::connect(SOCKET)?;
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
        stream.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let head = String::from_utf8_lossy(&head);
    let status = head.split(' ').nth(1).and_then(|word| word.parse().ok());
    Ok((status.ok_or(ErrorKind::InvalidData)?, stream))
}

fn no_answer(error: io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock => "docker does not answer in time".to_owned(),
        _ => format!("docker does not answer: {error}"),
    }
}

fn parse<T: DeserializeOwned>(body: UnixStream) -> Result<T, String> {
    let mut bytes = Vec::new();
    body.take(BODY_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(no_answer)?;
    serde_json::from_slice(&bytes).map_err(|error| format!("cannot read docker's answer: {error}"))
}

fn accepted((status, body): (u16, UnixStream)) -> Result<UnixStream, String> {
    if status < 400 {
        return Ok(body);
    }
    let error: Value = parse(body).unwrap_or_default();
    Err(error["message"].as_str().map_or(
        format!("docker answers with error {status}"),
        repl_base::text::line,
    ))
}

/// Returns the body of a long answer.
pub(super) fn stream(path: &str) -> Result<UnixStream, String> {
    accepted(exchange("GET", path, "", ANSWER_TIMEOUT).map_err(no_answer)?)
}

/// Returns the text under `key` in each item of a list.
fn texts(list: &Value, key: &str) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    Vec::from_iter(items.filter_map(|item| Some(item[key].as_str()?.to_owned())))
}

/// Returns a container, an image, a network or a volume, if it exists.
pub(super) fn inspect<T: DeserializeOwned>(kind: &str, name: &str) -> Result<Option<T>, String> {
    let end = if matches!(kind, "container" | "image") {
        "/json"
    } else {
        ""
    };
    let path = format!("/{kind}s/{}{end}", crate::percent_encoded(name));
    match exchange("GET", &path, "", ANSWER_TIMEOUT).map_err(no_answer)? {
        (NOT_FOUND, _) => Ok(None),
        answer => parse(accepted(answer)?).map(Some),
    }
}

/// Returns the ids in a list of containers or images, the newest first.
pub(super) fn ids(path: &str) -> Result<Vec<String>, String> {
    let list: Vec<Value> = parse(stream(path)?)?;
    Ok(texts(&list.into(), "Id"))
}

/// Returns the digests of an image's manifests. Only the containerd store has any.
pub(super) fn manifests(image: &str) -> Result<Vec<String>, String> {
    let path = format!("/images/{}/json?manifests=1", crate::percent_encoded(image));
    Ok(texts(&parse::<Value>(stream(&path)?)?["Manifests"], "ID"))
}

pub(super) fn post(path: &str, body: Option<&Value>) -> Result<(), String> {
    let body = body.map(Value::to_string).unwrap_or_default();
    accepted(exchange("POST", path, &body, CHANGE_TIMEOUT).map_err(no_answer)?).map(drop)
}

pub(super) fn delete(kind: &str, name: &str) -> Result<(), String> {
    let path = format!("/{kind}s/{}", crate::percent_encoded(name));
    accepted(exchange("DELETE", &path, "", CHANGE_TIMEOUT).map_err(no_answer)?).map(drop)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Event {
    pub(super) action: String,
    pub(super) actor: Value,
}

/// A subscription to Docker's events.
pub(super) struct Events {
    stream: UnixStream,
    /// The start of the next line.
    rest: Vec<u8>,
}

impl Events {
    pub(super) fn open(filters: &Value) -> Result<Self, String> {
        let stream = stream(&format!(
            "/events?filters={}",
            crate::percent_encoded(&filters.to_string())
        ))?;
        Ok(Self {
            stream,
            rest: Vec::new(),
        })
    }

    /// Waits for events, until `limit` or a signal. Returns `None` once Docker has stopped.
    pub(super) fn next(&mut self, limit: Duration) -> Option<Vec<Event>> {
        let mut bytes = [0; 32 << 10];
        self.stream.set_read_timeout(Some(limit)).ok()?;
        match self.stream.read(&mut bytes).map_err(|error| error.kind()) {
            Err(ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Ok(0) | Err(_) => return None,
            Ok(count) => self.rest.extend(&bytes[..count]),
        }
        let end = self.rest.iter().rposition(|byte| *byte == b'\n');
        let lines = Vec::from_iter(self.rest.drain(..end.map_or(0, |at| at + 1)));
        Some(
            lines
                .split(|byte| *byte == b'\n')
                .flat_map(serde_json::from_slice)
                .collect(),
        )
    }
}

impl AsFd for Events {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}
