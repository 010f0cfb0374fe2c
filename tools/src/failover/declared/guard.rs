//! The address guard: a process that removes the virtual addresses if `auto-failover` dies or hangs.
//!
//! `auto-failover` keeps sending it a new deadline. The guard removes the addresses when that
//! deadline passes, and when `repld` gives up the Primary's role before it. It never adds one.
//!
//! Under systemd the guard has a scope of its own, so a kill or freeze of the whole unit of
//! `auto-failover` spares it. It outlives an upgrade, so later versions must keep the [`Order`].

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use nbd_server::admin::Role;
use nbd_server::admin::client::Client;
use nbd_server::config::Node;
use nbd_server::internal::admin::{Request, Response};
use nbd_server::restart;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::stat::{Mode, umask};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use super::interfaces;
use crate::failover::{Moment, say};

/// The environment variable that makes this program the guard. It names the admin socket.
const ADMIN_SOCKET: &str = "REPLICATOR_GUARD_ADMIN_SOCKET";
/// The guard's socket in `run_dir`. It is no longer than `admin.sock`, whose path the config checks.
const SOCKET: &str = "guard.sock";
/// The guard ends if no order follows a removal within this time.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The pause before a guard that has failed is started again.
const RESPAWN_PAUSE: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// A renewal can arrive an eighth of a lease before the old deadline, so orders must be more frequent.
const ORDERS_PER_LEASE: u32 = 16;
const ORDER_BYTES_MAX: usize = 8192;
/// The guard has an eighth of a lease for its work, so it runs before other processes.
const NICENESS: i32 = -20;

#[derive(Serialize, Deserialize)]
struct Order {
    addresses: Vec<IpAddr>,
    until: Moment,
    /// The sender, if systemd would start it again after a kill.
    restartable: Option<i32>,
}

/// The side of `auto-failover`.
pub(super) struct Guard {
    admin_socket: PathBuf,
    addresses: Vec<IpAddr>,
    /// The pause between two orders, unless the deadline becomes earlier.
    period: Duration,
    /// The time and the deadline of the last order that was delivered.
    sent: Option<(Moment, Moment)>,
    /// The thread that starts the guard's process, and waits for its end.
    parent: Option<JoinHandle<()>>,
}

impl Guard {
    pub(super) fn new(node: &Node, addresses: Vec<IpAddr>, lease: Duration) -> Self {
        let admin_socket = node.admin_socket();
        Self {
            admin_socket,
            addresses,
            period: lease / ORDERS_PER_LEASE,
            sent: None,
            parent: None,
        }
    }

    /// Sends the deadline, and starts the guard if it is missing. Never blocks.
    pub(super) fn order(&mut self, until: Moment) -> Result<(), String> {
        let now = Moment::now();
        let is_current =
            |(at, deadline): (Moment, _)| now < at.after(self.period) && deadline <= until;
        if self.sent.is_some_and(is_current) {
            return Ok(());
        }
        let pid = std::process::id();
        let is_unit = std::env::var("SYSTEMD_EXEC_PID") == Ok(pid.to_string());
        let sent = self.send(&Order {
            addresses: self.addresses.clone(),
            until,
            restartable: is_unit.then_some(pid.cast_signed()),
        });
        self.sent = sent.is_ok().then_some((now, until));
        if sent.is_err() && self.parent.as_ref().is_none_or(JoinHandle::is_finished) {
            let admin_socket = self.admin_socket.clone();
            let thread = std::thread::Builder::new().name("guard".into());
            self.parent = thread.spawn(move || launch(&admin_socket, is_unit)).ok();
        }
        sent.map_err(|error| format!("the guard of the addresses does not run: {error}"))
    }

    /// Tells the guard that the addresses are gone, and that no further order is due.
    pub(super) fn release(&mut self) {
        self.sent = None;
        // A guard that does not run needs no release.
        let _ = self.send(&Order {
            addresses: Vec::new(),
            until: Moment::now(),
            restartable: None,
        });
    }

    fn send(&self, order: &Order) -> io::Result<()> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket
            .send_to(
                &serde_json::to_vec(order)?,
                self.admin_socket.with_file_name(SOCKET),
            )
            .map(drop)
    }
}

/// Runs the guard's process to its end.
fn launch(admin_socket: &Path, is_unit: bool) {
    // This path still works after an upgrade has replaced the program file.
    let program = format!("/proc/{}/exe", std::process::id());
    let has_run = |command: &mut Command| {
        command
            .env(ADMIN_SOCKET, admin_socket)
            .current_dir("/")
            .process_group(0);
        let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status();
        status.is_ok_and(|status| status.code().is_none_or(|code| code == 0))
    };
    let mut scope = Command::new("systemd-run");
    scope.args([
        "--scope",
        "--quiet",
        "--collect",
        "--property=DefaultDependencies=no",
    ]);
    scope.args([
        "--description=Guard of the replicated service's addresses",
        &program,
    ]);
    if !(is_unit && has_run(&mut scope) || has_run(&mut Command::new(&program))) {
        std::thread::sleep(RESPAWN_PAUSE);
    }
}

/// Runs the guard if this process was started as one, and returns its exit code.
pub(super) fn run_if_asked() -> Option<u8> {
    let result = serve(Path::new(&std::env::var_os(ADMIN_SOCKET)?));
    let failed =
        result.inspect_err(|error| say(&format!("the guard of the addresses has failed: {error}")));
    Some(failed.is_err().into())
}

enum Event {
    Ordered(Order),
    /// The node is no longer Primary, so another one need not wait for its lease.
    Demoted,
}

fn serve(admin_socket: &Path) -> io::Result<()> {
    // The name differs from `replctl`, so that `pkill replctl` spares the guard.
    nix::sys::prctl::set_name(c"repl-guard")?;
    // The guard also works without these, unless the host is overloaded.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    let _ = fs::write("/proc/self/oom_score_adj", "-1000");
    let _ = mlockall(MlockAllFlags::MCL_CURRENT);
    umask(Mode::from_bits_truncate(0o077));
    let path = admin_socket.with_file_name(SOCKET);
    let lock = File::create(path.with_extension("lock"))?;
    lock.try_lock()?;
    let _ = fs::remove_file(&path);
    let socket = UnixDatagram::bind(&path)?;
    let (events, received) = sync_channel(0);
    let (orders, admin_socket) = (events.clone(), admin_socket.to_owned());
    std::thread::Builder::new().spawn(move || receive_orders(&socket, &orders))?;
    std::thread::Builder::new().spawn(move || watch_role(&admin_socket, &events))?;

    let (mut current, mut sender): (Option<Order>, _) = (None, None);
    loop {
        let left = current
            .as_ref()
            .map(|order| order.until.0.saturating_sub(Moment::now().0));
        match (
            received.recv_timeout(left.unwrap_or(SILENCE_MAX)),
            current.take(),
        ) {
            (Ok(Event::Ordered(order)), _) => {
                let pid = order.restartable.and_then(Pid::from_raw);
                sender = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
                current = Some(order);
            }
            (_, Some(order)) => remove(&order.addresses)?,
            (Ok(Event::Demoted), None) => {}
            (Err(_), None) => break,
        }
    }
    // `repld` may still be Primary, so no other host would take over from a hung `auto-failover`.
    if sender.is_some_and(|sender| pidfd_send_signal(sender, Signal::KILL).is_ok()) {
        say("auto-failover hangs: the guard has killed it, and systemd starts it again");
    }
    Ok(())
}

fn remove(addresses: &[IpAddr]) -> io::Result<()> {
    let results = Vec::from_iter(addresses.iter().map(|ip| interfaces::remove(*ip)));
    for (ip, was_there) in addresses.iter().zip(results) {
        if was_there? {
            say(&format!(
                "the guard has removed {ip}, because auto-failover has confirmed no lease"
            ));
        }
    }
    Ok(())
}

fn receive_orders(socket: &UnixDatagram, events: &SyncSender<Event>) {
    let mut bytes = [0; ORDER_BYTES_MAX];
    while let Ok(length) = socket.recv(&mut bytes) {
        if let Ok(order) = serde_json::from_slice(&bytes[..length]) {
            let _ = events.send(Event::Ordered(order));
        }
    }
}

/// Reports each end of a term, except during a restart in place.
fn watch_role(admin_socket: &Path, events: &SyncSender<Event>) {
    let run_dir = admin_socket.parent().unwrap_or(admin_socket);
    let mut was_primary = true;
    let mut note = |is_primary: bool| {
        let is_reserved = || restart::current(run_dir).is_some_and(|restart| restart.reserved);
        if std::mem::replace(&mut was_primary, is_primary) && !is_primary && !is_reserved() {
            let _ = events.send(Event::Demoted);
        }
    };
    loop {
        if let Ok(mut client) = Client::connect(admin_socket)
            && client.submit(&Request::Watch).is_ok()
        {
            while let Ok(Response::Status(report)) = client.receive(None) {
                note(report.role == Role::Primary);
            }
        }
        note(false);
        std::thread::sleep(RECONNECT_PAUSE);
    }
}
