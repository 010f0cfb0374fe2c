//! Starts the guard's [`process`], sends it the deadlines, and replaces it.
//!
//! Orders go to one socket path. A new guard takes that path over, and kills its predecessors once
//! it has an order itself. So a replacement has no gap, whatever the version of the old guard. Each
//! guard answers with the token of the program that has started it. A guard without the right answer
//! is dead, frozen or older than an update, and is replaced.

mod process;

use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nbd_server::config::Node;
use nix::sys::socket::{UnixAddr, bind};
use rustix::process::{WaitOptions, waitpid};
use serde::{Deserialize, Serialize};

use super::filter::Ids;
use super::{Shared, addresses, log, step};
use crate::service::failover::{Clock, Moment};
use crate::system::{processes, systemd};
pub(super) use process::run_if_asked;

/// The environment variable that makes this program the guard. It names the admin socket.
const ADMIN_SOCKET: &str = "REPLICATOR_GUARD_ADMIN_SOCKET";
/// The environment variable with the guard's answer.
const TOKEN: &str = "REPLICATOR_GUARD_TOKEN";
/// The guard's socket in `run_dir`. It is no longer than `admin.sock`, whose path the config checks.
const SOCKET: &str = "guard.sock";
/// A renewal can arrive an eighth of a lease before the old deadline, so orders must be more frequent.
const ORDERS_PER_LEASE: u32 = 16;
const ORDER_PERIOD_MAX: Duration = Duration::from_millis(100);
/// A guard that leaves this many orders unanswered is frozen. A time limit would also expire while
/// the whole host is frozen.
const UNANSWERED_MAX: u32 = 20;
/// How long a new guard may take to answer. Each further attempt gets as much more.
const LAUNCH_TIME: Duration = Duration::from_secs(3);

/// Guards of all versions read this, so fields can only be added.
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
    /// The run has ended, and the guard exits.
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

fn is_unit() -> bool {
    std::env::var("SYSTEMD_EXEC_PID") == Ok(std::process::id().to_string())
}

/// The side of `auto-failover`.
pub(super) struct Guard {
    admin_socket: PathBuf,
    token: String,
    socket: Option<UnixDatagram>,
    /// The last order and its time, if it was delivered.
    sent: Option<(Moment, Order)>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The guard of an earlier program may run.
    Inherited,
    Released,
    Launched {
        attempts: u32,
        retry_at: Moment,
    },
    Running {
        unanswered: u32,
    },
}

impl Guard {
    pub(super) fn new(node: &Node) -> Result<Self, String> {
        let admin_socket = node.admin_socket();
        // After an update in place, the old guard is still a child of this process.
        for (pid, _) in process::others(&admin_socket) {
            step::spawn("old guard", move || {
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
        })
    }

    /// Sends the order if it is due, and replaces a guard that does not answer. Never blocks.
    pub(super) fn order(&mut self, order: Order, lease: Duration) -> Result<(), String> {
        let now = Moment::now();
        let period = ORDER_PERIOD_MAX.min(lease / ORDERS_PER_LEASE);
        if self.sent.as_ref().is_some_and(|(at, last)| {
            // Each status moves the deadline by a millisecond or so, in either direction.
            let is_urgent = order.until.after(period / 4) < last.until
                || (order.stage == Some(Stage::Open)
                    && last.until < order.until.min(now.after(2 * period)));
            now < at.after(period)
                && !is_urgent
                && (last.stage, last.filter) == (order.stage, order.filter)
        }) {
            return Ok(());
        }
        if self.has_answered() {
            self.state = State::Running { unanswered: 0 };
        }
        let sent = self.send(&order);
        self.sent = sent.is_ok().then_some((now, order));
        match self.state {
            State::Running { unanswered } if sent.is_ok() && unanswered < UNANSWERED_MAX => {
                self.state = State::Running {
                    unanswered: unanswered + 1,
                };
            }
            State::Running { .. } => {
                log("the guard does not answer: starting another".to_owned());
                self.launch(1, now);
            }
            State::Inherited | State::Released => self.launch(1, now),
            State::Launched { attempts, retry_at } if now >= retry_at => {
                self.launch(attempts + 1, now)
            }
            State::Launched { .. } => {}
        }
        sent.map_err(|error| format!("the guard of the service does not run: {error}"))
    }

    /// Tells the guard that the run has ended.
    pub(super) fn release(&mut self) {
        if self.state != State::Released {
            // A guard that does not run needs no release, but one with a full queue does.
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
        answers
            .take(UNANSWERED_MAX as usize)
            .filter(|is_ours| *is_ours)
            .count()
            > 0
    }

    fn send(&mut self, order: &Order) -> io::Result<()> {
        // The orders that a frozen guard has not read fill the buffer, so a failure ends the socket.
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
        // If systemd hangs, a guard without a scope is better than none.
        let has_scope = is_unit() && attempts <= 2;
        if let Err(why) = step::spawn("guard", move || run(&admin_socket, &token, has_scope)) {
            log(why);
        }
    }
}

fn open_socket() -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    // The kernel chooses a name, to which the guard can answer.
    bind(socket.as_raw_fd(), &UnixAddr::new_unnamed())?;
    Ok(socket)
}

/// Runs the guard's process to its end. In a scope of its own, it survives a kill or freeze of the
/// whole unit of `auto-failover`.
fn run(admin_socket: &Path, token: &str, has_scope: bool) {
    let program = processes::own_program();
    let has_run = |command: &mut Command| {
        command.env(ADMIN_SOCKET, admin_socket).env(TOKEN, token);
        command.current_dir("/").process_group(0);
        let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status();
        status.is_ok_and(|status| status.code().is_none_or(|code| code == 0))
    };
    let mut scope = systemd::scope();
    scope.args([
        "--property=CPUWeight=10000",
        "--description=Guard of the replicated service",
        &program,
    ]);
    if !(has_scope && has_run(&mut scope)) {
        has_run(&mut Command::new(&program));
    }
}
