//! The silencer: a process that silences the service if `auto-failover` dies or hangs.
//!
//! It acts when its deadline passes, and when `repld` gives up the Primary's role before that. If
//! silencing fails, it kills the units. It never opens the filter or adds an address.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

use data_path::reactor::priority;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::{Mode, umask};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use repl_base::system::{processes, signals};
use repl_cluster::admin::Role;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::host::bounded;
use repl_cluster::restart;
use repl_service::filter::{self, Filter};
use repl_service::{Clock, warn};
use rustix::process::{Pid, PidfdFlags, Signal, getpid, pidfd_open, pidfd_send_signal};
use supervisor::Moment;

use super::super::{addresses, log_fault};
use super::lender::Lender;
use super::{ADMIN_SOCKET, Order, SOCKET, Stage, TOKEN};

/// The process name differs from `replctl`, so that `pkill replctl` spares the silencer.
const NAME: &std::ffi::CStr = c"repl-silencer";
/// The name of that process in 0.7.0, which a silencer replaces during an update.
const RELEASED_NAME: &[u8] = b"repl-guard";
/// The interval of the requests for an order, while none is valid. A silence is repeated as often,
/// because a hung `auto-failover` may still complete one step.
const PERIOD: Duration = Duration::from_millis(100);
/// A working `auto-failover` sends the next order within this time, if it is asked.
const ANSWER_TIME: Duration = Duration::from_millis(300);
/// `auto-failover` hangs if it sends no order for this long after its deadline.
const HANG_TIME: Duration = Duration::from_secs(3);
/// How long a silencer without an `auto-failover` waits for one.
const ORPHAN_TIME: Duration = Duration::from_secs(10);
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// The interval of the news while the node does not change.
const NEWS_LIMIT_MS: u16 = 10_000;
const ORDER_BYTES_MAX: usize = 64 << 10;

/// Runs the silencer, as `replctl silencer-service`, and returns its exit code.
pub fn run_silencer() -> u8 {
    let result = match std::env::var_os(ADMIN_SOCKET) {
        Some(admin_socket) => serve(admin_socket.as_ref()),
        None => Err(io::Error::other("only auto-failover can start it")),
    };
    let failed = result.inspect_err(|error| warn(&format!("the silencer has failed: {error}")));
    failed.is_err().into()
}

fn serve(admin_socket: &Path) -> io::Result<()> {
    nix::sys::prctl::set_name(NAME)?;
    priority::protect_memory();
    priority::enable();
    priority::raise_thread();
    // A signal must not end the process during a loan.
    let is_terminated = signals::termination_flag()?;
    let lender = Lender::start()?;
    let result = follow_orders(admin_socket, &lender, &is_terminated);
    lender.stop();
    result
}

fn follow_orders(
    admin_socket: &Path,
    lender: &Arc<Lender>,
    is_terminated: &AtomicBool,
) -> io::Result<()> {
    let run_dir = admin_socket.parent().unwrap_or(admin_socket);
    let mut inbox = Inbox::open(admin_socket, Arc::clone(lender))?;
    let mut duty: Option<Duty> = None;
    let (mut is_demoted, mut overdue) = (false, Duration::ZERO);
    // The signal also interrupts the wait.
    while !is_terminated.load(Ordering::Relaxed) {
        let before = Moment::now();
        let left = duty
            .as_ref()
            .and_then(|duty| duty.order.until.0.checked_sub(before.0));
        let wake_at = match duty.as_ref().filter(|duty| before < duty.silence_at) {
            Some(duty) if duty.silence_at == duty.order.until => duty.silence_at,
            Some(duty) => inbox.ask_for_order(before).min(duty.silence_at),
            None => inbox.ask_for_order(before),
        };
        inbox.wait(wake_at)?;
        let now = Moment::now();
        if left.is_none() {
            // A much longer sleep means that the whole host was frozen.
            overdue += now.0.saturating_sub(before.0).min(2 * PERIOD);
        }
        if let Some(order) = inbox.newest_order() {
            if duty.is_none() && inbox.has_path(admin_socket) {
                for (_, predecessor) in others(admin_socket) {
                    let _ = pidfd_send_signal(predecessor, Signal::KILL);
                }
            }
            match order.stage {
                Some(Stage::Released) => return Ok(()),
                Some(_) => {}
                // After a downgrade nothing renews the filter. That version starts its own silencer.
                None => {
                    filter::remove_all(run_dir);
                    return Ok(());
                }
            }
            if let Some(sender) = order.sender.filter(|_| now < order.until) {
                lender.on_order(sender, now, order.until);
            }
            (duty, overdue) = (Some(Duty::new(order, now, is_demoted)), Duration::ZERO);
        }
        if let Some(news) = inbox.newest_demotion() {
            is_demoted = news;
            if let Some(duty) = duty.as_mut().filter(|_| is_demoted) {
                duty.silence_at = now;
            }
        }
        if let Some(duty) = &mut duty {
            duty.carry_out(run_dir, now, overdue);
        }
        if overdue >= ORPHAN_TIME && duty.as_ref().is_none_or(Duty::is_orphaned) {
            break;
        }
    }
    Ok(())
}

/// The order in force.
struct Duty {
    order: Order,
    sender: Option<OwnedFd>,
    silence_at: Moment,
    is_logged: bool,
}

impl Duty {
    fn new(order: Order, now: Moment, is_demoted: bool) -> Self {
        let sender = order.sender.and_then(Pid::from_raw);
        // The sender may not have seen the demotion yet, or this process the next promotion. So such
        // an order holds only as long as further ones follow.
        let limit = if is_demoted {
            now.after(ANSWER_TIME)
        } else {
            order.until
        };
        Self {
            sender: sender.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()),
            silence_at: order.until.min(limit),
            is_logged: false,
            order,
        }
    }

    /// `overdue` is the time for which this process has run since the deadline and the last order.
    fn carry_out(&mut self, run_dir: &Path, now: Moment, overdue: Duration) {
        // While the sender keeps confirming the silence, acting here could only undo its reopening.
        let is_confirmed = self.order.stage == Some(Stage::Silent) && overdue < ANSWER_TIME;
        if now >= self.silence_at && !is_confirmed {
            let result = silence(&self.order, run_dir);
            if !std::mem::replace(&mut self.is_logged, true) {
                log_fault(match result {
                    Ok(()) => {
                        "the silencer has silenced the service: no lease is confirmed".to_owned()
                    }
                    Err(why) => {
                        format!("the silencer cannot silence the service, and kills it: {why}")
                    }
                });
            }
        }
        // `repld` may still be Primary, so no other host would take over from a hung sender.
        let hangs = overdue >= HANG_TIME && self.order.restartable.is_some();
        if let Some(sender) = self.sender.take_if(|_| hangs)
            && pidfd_send_signal(sender, Signal::KILL).is_ok()
        {
            log_fault(
                "auto-failover hangs: the silencer has killed it, and systemd starts it again"
                    .to_owned(),
            );
        }
    }

    fn is_orphaned(&self) -> bool {
        self.sender.as_ref().is_none_or(|sender| {
            let mut polled = [PollFd::new(sender.as_fd(), PollFlags::POLLIN)];
            poll(&mut polled, PollTimeout::ZERO) == Ok(1)
        })
    }
}

/// Closes the filter and removes the addresses. Kills the units as soon as a step fails.
fn silence(order: &Order, run_dir: &Path) -> Result<(), String> {
    let kill = |_: &String| repl_service::processes::kill(&order.units).unwrap_or_else(log_fault);
    let filter = match order.filter {
        Some(ids) => Filter::open(ids, run_dir).ok(),
        // The sender has only just started.
        None => Filter::find(run_dir),
    };
    let filter = filter.filter(|filter| filter.close().is_ok());
    let filter = filter.as_ref().ok_or("there is no packet filter");
    let covered = crate::network::cover(filter, &order.units).inspect_err(kill);
    covered.and(addresses::remove(&order.addresses).inspect_err(kill))
}

/// The orders of `auto-failover`, and the changes of the node's role.
struct Inbox {
    orders: UnixDatagram,
    inode: u64,
    token: String,
    demotions: UnixDatagram,
    buffer: Vec<u8>,
    /// Unlike the time-out of `poll`, this timer also runs while the host is suspended.
    timer: TimerFd,
    ask_at: Moment,
}

impl Inbox {
    fn open(admin_socket: &Path, lender: Arc<Lender>) -> io::Result<Self> {
        let ((demotions, sender), watched) = (UnixDatagram::pair()?, admin_socket.to_owned());
        demotions.set_nonblocking(true)?;
        std::thread::Builder::new().spawn(move || watch_role(&watched, &sender, &lender))?;
        umask(Mode::from_bits_truncate(0o077));
        // A process id has at most seven digits, so this name is shorter than the final one.
        let draft = admin_socket.with_file_name(format!("g{}", std::process::id()));
        let _ = fs::remove_file(&draft);
        let orders = UnixDatagram::bind(&draft)?;
        orders.set_nonblocking(true)?;
        let inode = fs::metadata(&draft)?.ino();
        fs::rename(draft, admin_socket.with_file_name(SOCKET))?;
        Ok(Self {
            orders,
            inode,
            token: std::env::var(TOKEN).unwrap_or_default(),
            demotions,
            timer: TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC)?,
            ask_at: Moment::now(),
            buffer: vec![0; ORDER_BYTES_MAX],
        })
    }

    /// Whether no later silencer has taken the socket's path.
    fn has_path(&self, admin_socket: &Path) -> bool {
        fs::metadata(admin_socket.with_file_name(SOCKET)).is_ok_and(|file| file.ino() == self.inode)
    }

    /// Wakes the main loop of `auto-failover`, if that is due. Returns when it is next due.
    fn ask_for_order(&mut self, now: Moment) -> Moment {
        if now >= self.ask_at {
            // The reader may be dead, frozen, or replaced by an update.
            let _ = nix::unistd::write(io::stdout(), b"?");
            self.ask_at = now.after(PERIOD);
        }
        self.ask_at
    }

    fn wait(&self, until: Moment) -> io::Result<()> {
        let expiration = Expiration::OneShot(until.0.into());
        self.timer
            .set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
        let sources = [
            self.orders.as_fd(),
            self.demotions.as_fd(),
            self.timer.as_fd(),
        ];
        let mut polled = sources.map(|source| PollFd::new(source, PollFlags::POLLIN));
        let _ = poll(&mut polled, PollTimeout::NONE);
        Ok(())
    }

    /// Answers all waiting orders. After a freeze, only the last one is current.
    fn newest_order(&mut self) -> Option<Order> {
        let mut newest = None;
        while let Ok((length, sender)) = self.orders.recv_from(&mut self.buffer) {
            if let Ok(order) = serde_json::from_slice(&self.buffer[..length]) {
                let _ = self.orders.send_to_addr(self.token.as_bytes(), &sender);
                newest = Some(order);
            }
        }
        newest
    }

    /// Returns whether the node is demoted, if that has changed.
    fn newest_demotion(&self) -> Option<bool> {
        let mut byte = [0];
        std::iter::from_fn(|| self.demotions.recv(&mut byte).ok().map(|_| byte == [1])).last()
    }
}

/// Sends 1 at the end of a term, except during a restart in place, and 0 at the start of one.
fn watch_role(admin_socket: &Path, demotions: &UnixDatagram, lender: &Lender) {
    priority::raise_thread();
    let run_dir = admin_socket.parent().unwrap_or(admin_socket);
    let mut was_primary = true;
    let mut note = |is_primary: bool| {
        let is_reserved = || restart::current(run_dir).is_some_and(|restart| restart.reserved);
        if std::mem::replace(&mut was_primary, is_primary) != is_primary
            && (is_primary || !is_reserved())
        {
            let _ = demotions.send(&[u8::from(!is_primary)]);
        }
    };
    loop {
        follow_news(admin_socket, lender, &mut note);
        note(false);
        std::thread::sleep(RECONNECT_PAUSE);
    }
}

/// Passes on whether the node is Primary, until the connection ends or `repld` refuses.
fn follow_news(admin_socket: &Path, lender: &Lender, note: &mut impl FnMut(bool)) {
    let Ok(mut client) = Client::connect(admin_socket) else {
        return;
    };
    lender.set_repld(client.process().unwrap_or_default());
    let limit_ms = NEWS_LIMIT_MS;
    while client.submit(&Request::AwaitNews { limit_ms }).is_ok()
        && let Ok(Response::News { status, .. }) = client.receive(None)
    {
        note(status.role == Role::Primary);
    }
}

/// Returns the other silencers of this node, of any version.
pub(super) fn others(admin_socket: &Path) -> Vec<(Pid, OwnedFd)> {
    let path = admin_socket.as_os_str().as_encoded_bytes();
    let variable = [ADMIN_SOCKET.as_bytes(), b"=", path].concat();
    let network = fs::read_link(processes::dir("self").join("ns/net")).ok();
    let silencer = |pid| {
        let (dir, pid) = (processes::dir(pid), Pid::from_raw(pid)?);
        let read = |file| bounded::read(dir.join(file)).ok();
        if pid == getpid()
            || ![NAME.to_bytes(), RELEASED_NAME].contains(&read("comm")?.trim_ascii_end())
        {
            return None;
        }
        let handle = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        // A container can have a node with the same path.
        let is_here = fs::read_link(dir.join("ns/net")).ok() == network;
        let is_ours = read("environ")?
            .split(|byte| *byte == 0)
            .any(|set| set == variable);
        (is_here && is_ours).then_some((pid, handle))
    };
    processes::all().filter_map(silencer).collect()
}
