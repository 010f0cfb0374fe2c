//! The socket on which `auto-failover` takes orders from `replctl restart`, and its client.
//!
//! Each connection carries one [`Order`] and one [`Reply`], as lines of JSON. A version of
//! `auto-failover` without this socket does not know reservations.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::Thread;
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use repl_base::Failure;
use repl_base::system::mutex::lock;
use repl_base::system::{programs, step};
use repl_cluster::config::Node;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::host::unix;
use repl_service::Clock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use supervisor::Moment;

use super::replace::Successor;

/// The socket's name in `run_dir`. It is no longer than `admin.sock`, whose path the config checks.
const SOCKET: &str = "auto.sock";
/// The interval at which a missing socket is created. `repld` creates its directory.
const BIND_PERIOD: Duration = Duration::from_millis(200);
/// The interval at which the socket is looked for, in case its removal was not announced.
const LOOK_PERIOD: Duration = Duration::from_secs(10);
/// How long a client may take to send its order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a replacement waits for the end of a start, a stop or a promotion.
const STEADY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a client waits for a reply, and for the new program.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two attempts to reach the new program.
const PAUSE: Duration = Duration::from_millis(20);
const LINE_BYTES_MAX: u64 = 16 << 10;

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Order {
    /// Changes nothing.
    Identify,
    /// Checks that the installed program could take over.
    Check,
    /// Executes the installed program. Success closes the connection without a reply.
    Replace,
}

#[derive(Serialize, Deserialize)]
struct Reply {
    version: String,
    /// When the program began. A replacement changes this, but not the process id.
    started: Moment,
    error: Option<String>,
}

/// A replacement that waits for the main loop. The channel takes the reason for a failure.
type Pending = Arc<Mutex<Option<Sender<String>>>>;

/// The server. Dropping it ends its thread.
pub(super) struct Control {
    pending: Pending,
}

impl Control {
    pub(super) fn start(node: &Node, successor: Successor) -> Result<Self, Failure> {
        let pending = Pending::default();
        let server = Server {
            main_loop: std::thread::current(),
            path: node.run_dir.join(SOCKET),
            successor,
            started: Moment::now(),
            pending: Arc::clone(&pending),
        };
        step::spawn("control", move || server.run()).map_err(Failure::Failed)?;
        Ok(Self { pending })
    }

    /// Takes a replacement that was ordered and checked.
    pub(super) fn take_order(&self) -> Option<Sender<String>> {
        set(&self.pending, None)
    }
}

fn set(pending: &Pending, order: Option<Sender<String>>) -> Option<Sender<String>> {
    std::mem::replace(&mut lock(pending), order)
}

struct Server {
    main_loop: Thread,
    path: PathBuf,
    successor: Successor,
    started: Moment,
    pending: Pending,
}

impl Server {
    fn run(&self) {
        let (changes, mut listener) = (PathWatch::default(), None);
        while Arc::strong_count(&self.pending) > 1 {
            changes.add_file(&self.path);
            if listener.is_none() || !self.path.exists() {
                listener = listen(&self.path).ok();
            }
            match &listener {
                Some(listener) => _ = changes.wait(LOOK_PERIOD, Some(listener.as_fd())),
                None => std::thread::sleep(BIND_PERIOD),
            }
            if let Some(Ok((stream, _))) = listener.as_ref().map(UnixListener::accept) {
                // A client that misbehaves or leaves gets no reply.
                let _ = self.serve(&stream);
            }
        }
    }

    fn serve(&self, stream: &UnixStream) -> io::Result<()> {
        // The socket's mode is set only after it has begun to listen.
        let user = getsockopt(stream, PeerCredentials)?.uid();
        if user != 0 && user != nix::unistd::geteuid().as_raw() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let result = match receive(stream, ORDER_TIMEOUT)? {
            Order::Identify => Ok(()),
            Order::Check => self.successor.check(),
            Order::Replace => self.successor.check().and_then(|()| Err(self.replace())),
        };
        let reply = Reply {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started: self.started,
            error: result.err(),
        };
        send(stream, &reply)
    }

    /// Hands the replacement to the main loop. Returns only if it has failed, with the reason.
    fn replace(&self) -> String {
        let (failed, why): (_, Receiver<String>) = channel();
        set(&self.pending, Some(failed));
        self.main_loop.unpark();
        let early = why.recv_timeout(STEADY_TIMEOUT).ok();
        // If the main loop has taken the order just now, wait for its result.
        drop(set(&self.pending, None));
        early.or_else(|| why.recv().ok()).unwrap_or_else(|| {
            "it is starting or stopping the service, or waits for a lease or a promotion; try \
             again when replctl status --all reports ok. If the service cannot start, run \
             replctl service stop before that, and replctl service start after it"
                .to_owned()
        })
    }
}

/// Creates the socket, unless another `auto-failover` listens on it.
fn listen(path: &Path) -> io::Result<UnixListener> {
    if unix::listens(path) {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

fn receive<T: DeserializeOwned>(stream: &UnixStream, timeout: Duration) -> io::Result<T> {
    stream.set_read_timeout(Some(timeout))?;
    let mut line = String::new();
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

/// The `auto-failover` of a node on this host.
pub struct Running {
    path: PathBuf,
}

impl Running {
    /// Returns `None` if `auto-failover` does not run.
    pub fn find(node: &Node) -> Option<Self> {
        let path = node.run_dir.join(SOCKET);
        unix::listens(&path).then_some(Self { path })
    }

    pub fn pid(&self) -> Option<i32> {
        let stream = unix::connect(&self.path, Some(ORDER_TIMEOUT)).ok()?;
        Some(getsockopt(&stream, PeerCredentials).ok()?.pid())
    }

    /// Fails with the reason if the installed program could not take over.
    pub fn check(&self) -> Result<(), String> {
        let reply = self.ask(Order::Check).map_err(no_answer)?;
        reply.error.map_or(Ok(()), Err)
    }

    /// Makes `auto-failover` execute the installed program, and returns that program's version.
    pub fn replace(&self) -> Result<String, String> {
        let before = self.ask(Order::Identify).map_err(no_answer)?.started;
        if let Ok(Reply {
            error: Some(why), ..
        }) = self.ask(Order::Replace)
        {
            return Err(why);
        }
        let identify = || self.ask(Order::Identify);
        match programs::poll(REPLY_TIMEOUT, PAUSE, identify, Result::is_ok).map_err(no_answer)? {
            reply if reply.started != before => Ok(reply.version),
            _ => Err("the old program still runs; see its log".to_owned()),
        }
    }

    fn ask(&self, order: Order) -> io::Result<Reply> {
        let stream = unix::connect(&self.path, Some(ORDER_TIMEOUT))?;
        send(&stream, &order)?;
        receive(&stream, REPLY_TIMEOUT)
    }
}

fn no_answer(error: io::Error) -> String {
    format!("it does not answer ({error}); see its log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_replaces_a_leftover_but_not_a_listener_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(SOCKET);
        fs::write(&path, "").unwrap();
        let _listener = listen(&path).unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert_eq!(listen(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
