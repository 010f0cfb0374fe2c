//! Starts the silencer's [`process`], sends it the deadlines, and replaces it.
//!
//! Orders go to one socket path. A new silencer takes that path over, and kills its predecessors once
//! it has an order itself. So a replacement has no gap, whatever the version of the old silencer. Each
//! silencer answers with the token of the program that has started it. A silencer without the right answer
//! is dead, frozen or older than an update, and is replaced.
//!
//! The main loop sleeps between two renewals of the lease. A silencer that needs an order sooner writes
//! a byte to its standard output, which wakes that loop. So does the silencer's exit.

mod lender;
mod process;

use std::io::{self, Read};
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use data_path::reactor::priority::{self, is_unit};
use nix::sys::socket::{UnixAddr, bind};
use repl_base::system::{processes, step, systemd};
use repl_cluster::config::Node;
use repl_service::Clock;
use repl_service::filter::Ids;
use rustix::process::{WaitOptions, waitpid};
use serde::{Deserialize, Serialize};
use supervisor::Moment;

use super::{Shared, addresses, log_fault};
pub use process::run_silencer;

/// The environment variable with the admin socket. Silencers of all versions find each other by it.
const ADMIN_SOCKET: &str = "REPLICATOR_GUARD_ADMIN_SOCKET";
/// The environment variable with the silencer's answer.
const TOKEN: &str = "REPLICATOR_GUARD_TOKEN";
/// The environment variable that is set if `auto-failover` is a systemd unit.
const OF_UNIT: &str = "REPLICATOR_GUARD_OF_UNIT";
/// The silencer's socket in `run_dir`. It is no longer than `admin.sock`, whose path the config checks.
const SOCKET: &str = "guard.sock";
/// Each status moves the deadline by a millisecond or so. A move by less than this share of the
/// lease needs no order.
const JITTER_SHARE: u32 = 64;
const JITTER_MAX: Duration = Duration::from_millis(25);
/// An unchanged order is repeated in the first turn after this time, to test the silencer.
const REPEAT_TIME: Duration = Duration::from_millis(700);
/// A silencer that answers no order for this long is frozen. One order counts for at most
/// [`REPEAT_TIME`], because the whole host may have been frozen.
const UNANSWERED_MAX: Duration = Duration::from_secs(2);
/// The most answers that are read at once.
const ANSWERS_MAX: usize = 20;
/// How long a new silencer may take to answer. Each further attempt gets as much more.
const LAUNCH_TIME: Duration = Duration::from_secs(3);

/// Silencers of all versions read this, so fields can only be added.
#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    addresses: Vec<IpAddr>,
    until: Moment,
    /// The sender, if systemd would start it again after a kill.
    restartable: Option<i32>,
    /// `None` from a version without the filter.
    stage: Option<Stage>,
    #[serde(default)]
    units: Vec<String>,
    filter: Option<Ids>,
    sender: Option<i32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Stage {
    Open,
    Silencing,
    /// The sender has confirmed the silence.
    Silent,
    /// The run has ended, and the silencer exits.
    Released,
}

impl Order {
    pub(super) fn new(shared: &Shared, stage: Stage, until: Moment) -> Self {
        let sender = Some(std::process::id().cast_signed());
        Self {
            addresses: addresses::of(&shared.goal.declared),
            until,
            restartable: sender.filter(|_| is_unit()),
            stage: Some(stage),
            units: shared.units(),
            filter: shared.filter.as_ref().map(|filter| filter.ids()),
            sender,
        }
    }

    fn is_like(&self, other: &Self, lease: Duration) -> bool {
        self.until.0.abs_diff(other.until.0) < JITTER_MAX.min(lease / JITTER_SHARE)
            && (self.stage, self.filter) == (other.stage, other.filter)
            && (&self.units, &self.addresses) == (&other.units, &other.addresses)
    }

    fn release() -> Self {
        Self {
            addresses: Vec::new(),
            until: Moment::now(),
            restartable: None,
            stage: Some(Stage::Released),
            units: Vec::new(),
            filter: None,
            sender: None,
        }
    }
}

/// The side of `auto-failover`.
pub(super) struct Silencer {
    admin_socket: PathBuf,
    token: String,
    socket: Option<UnixDatagram>,
    /// The last order and its time, if it was delivered.
    sent: Option<(Moment, Order)>,
    state: State,
    /// Whether the silencer has asked for an order, or has exited.
    is_asked: Arc<AtomicBool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The silencer of an earlier program may run.
    Inherited,
    Released,
    Launched {
        attempts: u32,
        retry_at: Moment,
    },
    Running {
        unanswered: Duration,
    },
}

impl Silencer {
    pub(super) fn new(node: &Node) -> Result<Self, String> {
        let admin_socket = node.admin_socket();
        // After an update in place, the old silencer is still a child of this process.
        for (pid, _) in process::others(&admin_socket) {
            step::spawn("old silencer", move || {
                let _ = waitpid(Some(pid), WaitOptions::empty());
            })?;
        }
        let token = getrandom::u64().map_err(|error| format!("no random numbers: {error}"))?;
        Ok(Self {
            admin_socket,
            token: token.to_string(),
            socket: None,
            sent: None,
            state: State::Inherited,
            is_asked: Arc::default(),
        })
    }

    /// Sends the order if it is due, and replaces a silencer that does not answer. Never blocks.
    pub(super) fn order(&mut self, order: Order, lease: Duration) -> Result<(), String> {
        let now = Moment::now();
        let is_asked = self.is_asked.swap(false, Ordering::Relaxed);
        let waited = self
            .sent
            .as_ref()
            .map_or(Duration::ZERO, |(at, _)| now.0.saturating_sub(at.0));
        let is_known = self
            .sent
            .as_ref()
            .is_some_and(|(_, last)| last.is_like(&order, lease));
        if is_known && !is_asked && waited < REPEAT_TIME {
            return Ok(());
        }
        if self.has_answered() {
            self.state = State::Running {
                unanswered: Duration::ZERO,
            };
        } else if let State::Running { unanswered } = &mut self.state {
            *unanswered += waited.min(REPEAT_TIME);
        }
        let sent = self.send(&order);
        self.sent = sent.is_ok().then_some((now, order));
        match self.state {
            State::Running { unanswered } if sent.is_ok() && unanswered < UNANSWERED_MAX => {}
            State::Running { .. } => {
                log_fault("the silencer does not answer: starting another".to_owned());
                self.launch(1, now);
            }
            State::Inherited | State::Released => self.launch(1, now),
            State::Launched { attempts, retry_at } if now >= retry_at => {
                self.launch(attempts + 1, now)
            }
            State::Launched { .. } => {}
        }
        sent.map_err(|error| format!("the silencer of the service does not run: {error}"))
    }

    /// Tells the silencer that the run has ended.
    pub(super) fn release(&mut self) {
        if self.state != State::Released {
            // A silencer that does not run needs no release, but one with a full queue does.
            let sent = self.send(&Order::release());
            if !sent.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                (self.state, self.sent, self.socket) = (State::Released, None, None);
            }
        }
    }

    fn has_answered(&self) -> bool {
        let mut bytes = [0; 32];
        let answers = std::iter::from_fn(|| {
            let length = self.socket.as_ref()?.recv(&mut bytes).ok()?;
            Some(bytes[..length] == *self.token.as_bytes())
        });
        answers.take(ANSWERS_MAX).filter(|is_ours| *is_ours).count() > 0
    }

    fn send(&mut self, order: &Order) -> io::Result<()> {
        // The orders that a frozen silencer has not read fill the buffer, so a failure ends the socket.
        let socket = self.socket.take().map_or_else(open_socket, Ok)?;
        socket.send_to(
            &serde_json::to_vec(order)?,
            self.admin_socket.with_file_name(SOCKET),
        )?;
        self.socket = Some(socket);
        Ok(())
    }

    fn launch(&mut self, attempts: u32, now: Moment) {
        let retry_at = now.after(LAUNCH_TIME * attempts);
        self.state = State::Launched { attempts, retry_at };
        let (admin_socket, token) = (self.admin_socket.clone(), self.token.clone());
        // If systemd hangs, a silencer without a scope is better than none.
        let has_scope = is_unit() && attempts <= 2;
        let (is_asked, main_loop) = (Arc::clone(&self.is_asked), std::thread::current());
        let ask = move || {
            is_asked.store(true, Ordering::Relaxed);
            main_loop.unpark();
        };
        if let Err(why) = step::spawn("silencer", move || {
            run(&admin_socket, &token, has_scope, &ask)
        }) {
            log_fault(why);
        }
    }
}

fn open_socket() -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    // The kernel chooses a name, to which the silencer can answer.
    bind(socket.as_raw_fd(), &UnixAddr::new_unnamed())?;
    Ok(socket)
}

/// Runs the silencer's process to its end. In a scope of its own, it survives a kill or freeze of the
/// whole unit of `auto-failover`.
fn run(admin_socket: &Path, token: &str, has_scope: bool, ask: &dyn Fn()) {
    priority::raise_thread();
    let program = processes::own_program();
    let has_run = |command: &mut Command| {
        command.arg("silence-service");
        command.env(ADMIN_SOCKET, admin_socket).env(TOKEN, token);
        command.envs(is_unit().then_some((OF_UNIT, "1")));
        command.current_dir("/").process_group(0);
        let status = relay_requests(command.stdin(Stdio::null()), ask);
        ask();
        status.is_ok_and(|status| status.code().is_none_or(|code| code == 0))
    };
    let mut scope = systemd::scope();
    scope.args(["--description=Silencer of the replicated service", &program]);
    if !(has_scope && has_run(&mut scope)) {
        has_run(&mut Command::new(&program));
    }
}

/// Runs the command to its end, and calls `ask` whenever it writes to its standard output.
fn relay_requests(command: &mut Command, ask: &dyn Fn()) -> io::Result<ExitStatus> {
    let (mut requests, output) = UnixStream::pair()?;
    // A frozen `auto-failover` must not block the silencer.
    output.set_nonblocking(true)?;
    let mut silencer = command.stdout(OwnedFd::from(output)).spawn()?;
    // This closes the command's own copy of the descriptor.
    command.stdout(Stdio::null());
    while requests.read_exact(&mut [0]).is_ok() {
        ask();
    }
    silencer.wait()
}
