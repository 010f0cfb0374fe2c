//! The process `repl-observer`, which runs the servers' programs and reads their files for `repld`.
//!
//! It is a child of `repld`, so it has the same version and sandbox, and needs no unit. It starts at
//! the first question, and ends when its socket closes, which includes a restart in place. Each line
//! on that socket is a numbered question or answer. A question that hangs delays no other one.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Question, Reader};
use crate::admin::facts::Seen;
use crate::host::threads::{lock, spawn};

const NAME: &str = "repl-observer";
/// A helper that takes no question for this long is replaced.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

static IS_USED: AtomicBool = AtomicBool::new(false);
static HELPER: Mutex<Option<Link>> = Mutex::new(None);
static READER: LazyLock<Reader> = LazyLock::new(Reader::default);

/// Sends all further questions to a helper. This program must call [`run_if_asked`] when it starts.
pub fn use_helper() {
    IS_USED.store(true, Relaxed);
}

/// Answers the parent's questions if this process is its helper. The process must exit then.
#[must_use]
pub fn run_if_asked() -> bool {
    let is_asked = std::env::args_os().next().is_some_and(|word| word == NAME);
    if is_asked {
        // The name only helps the operator.
        let _ = std::fs::write("/proc/self/comm", NAME);
        serve(io::stdin().lock(), io::stdout(), |question| {
            READER.answer(question)
        });
    }
    is_asked
}

/// Returns the answer, or the reason why there is none. `limit` is for the wait for a helper.
pub(crate) fn ask(question: &Question, limit: Duration) -> Seen {
    if !IS_USED.load(Relaxed) {
        return READER.answer(question);
    }
    let answer = submit(question).map_err(|error| format!("cannot start {NAME}: {error}"))?;
    answer.recv_timeout(limit).map_err(|error| match error {
        RecvTimeoutError::Timeout => format!("{NAME} hangs; check the disks and mounts"),
        RecvTimeoutError::Disconnected => format!("{NAME} has ended without an answer"),
    })?
}

/// Replaces a helper that has ended.
fn submit(question: &Question) -> io::Result<Receiver<Seen>> {
    let mut helper = lock(&HELPER);
    match helper.as_mut().map(|link| link.submit(question)) {
        Some(Ok(answer)) => Ok(answer),
        _ => helper.insert(start()?).submit(question),
    }
}

fn start() -> io::Result<Link> {
    let (ours, theirs) = UnixStream::pair()?;
    let theirs = OwnedFd::from(theirs);
    // This path still leads to the running version after an update has replaced the file.
    let mut child = Command::new("/proc/self/exe")
        .arg0(NAME)
        .env_remove("NOTIFY_SOCKET")
        .stdin(theirs.try_clone()?)
        .stdout(theirs)
        .spawn()?;
    Link::new(ours, move || drop(child.kill().and_then(|()| child.wait())))
}

/// The connection to one helper.
struct Link {
    socket: UnixStream,
    last_number: u64,
    waiting: Arc<Mutex<BTreeMap<u64, Sender<Seen>>>>,
}

impl Link {
    fn new(socket: UnixStream, at_end: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        let link = Self {
            socket: socket.try_clone()?,
            last_number: 0,
            waiting: Arc::default(),
        };
        let waiting = Arc::clone(&link.waiting);
        spawn("observer", move || {
            for (number, seen) in messages(BufReader::new(&socket)) {
                if let Some(caller) = lock(&waiting).remove(&number) {
                    // The caller may have given up.
                    let _ = caller.send(seen);
                }
            }
            // This comes first, so that a later question fails and does not wait.
            let _ = socket.shutdown(Shutdown::Both);
            lock(&waiting).clear();
            at_end();
        })?;
        Ok(link)
    }

    fn submit(&mut self, question: &impl Serialize) -> io::Result<Receiver<Seen>> {
        let (sender, answer) = channel();
        self.last_number += 1;
        lock(&self.waiting).insert(self.last_number, sender);
        send(&mut self.socket, self.last_number, question)
            .inspect_err(|_| drop(self.socket.shutdown(Shutdown::Both)))?;
        Ok(answer)
    }
}

/// Answers each question on a thread. Returns at the end of `input`, or if no thread can start.
fn serve<Q: DeserializeOwned + Send + 'static>(
    input: impl BufRead,
    output: impl Write + Send + 'static,
    answer: fn(&Q) -> Seen,
) {
    let output = Arc::new(Mutex::new(output));
    for (number, question) in messages(input) {
        let output = Arc::clone(&output);
        let work = move || {
            let seen = answer(&question);
            send(&mut *lock(&output), number, &seen)
        };
        if thread::Builder::new().spawn(work).is_err() {
            return;
        }
    }
}

fn send(output: &mut impl Write, number: u64, body: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(&(number, body))? + "\n";
    output
        .write_all(line.as_bytes())
        .and_then(|()| output.flush())
}

fn messages<T: DeserializeOwned>(input: impl BufRead) -> impl Iterator<Item = (u64, T)> {
    input
        .lines()
        .map_while(|line| serde_json::from_str(&line.ok()?).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_that_hangs_delays_no_other_and_ends_with_the_helper() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let [input, output] = [(); 2].map(|()| theirs.try_clone().unwrap());
        thread::spawn(move || {
            serve(BufReader::new(input), output, |seconds: &u64| {
                thread::sleep(Duration::from_secs(*seconds));
                Ok((*seconds).into())
            });
        });
        let (mut link, limit) = (Link::new(ours, || ()).unwrap(), Duration::from_secs(60));
        let [hung, quick] = [3600, 0].map(|seconds| link.submit(&seconds).unwrap());
        assert_eq!(quick.recv_timeout(limit), Ok(Ok(0.into())));
        theirs.shutdown(Shutdown::Both).unwrap();
        assert_eq!(
            hung.recv_timeout(limit),
            Err(RecvTimeoutError::Disconnected)
        );
        assert!(link.submit(&0).is_err());
    }
}
