//! Frees a raised thread of `auto-failover` or `repld` that waits for an ordinary one.
//!
//! A real-time phone server can take the processor from an ordinary thread that holds a lock, such as
//! the allocator's. The lease is then not confirmed for seconds. The silencer shares no lock with those
//! programs, so when an order is late, it lets each of their runnable threads run for a moment.
//!
//! The kernel's `ksoftirqd` threads are ordinary too. While one of them waits for its processor,
//! Linux before 6.5 delivers no packet there. A renewal needs several, so on such a kernel they stay
//! raised until it is done.

use std::io;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use data_path::reactor::priority::{self, Loan};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::sys::utsname::uname;
use nix::unistd::Pid;
use procfs::process::{Process, Stat, all_processes};
use repl_base::system::mutex::lock;
use repl_service::Clock;
use supervisor::Moment;

use super::super::{LINES, log, log_fault};

/// Long enough to leave a lock, and short beside the 20 ms between two packets of audio.
const LOAN_TIME: Duration = Duration::from_millis(2);
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// An order that is still missing after so many rounds has another cause.
const ROUNDS_MAX: usize = 100;
/// A renewal moves the deadline by more than this share of the time left.
const RENEWAL_SHARE: u32 = 8;
/// This thread of `repld` has a lender of its own, whose changes a loan could undo.
const DATA_THREAD: &str = "data";
/// The parent of the kernel's threads.
const KERNEL_PARENT_PID: i32 = 2;
/// The first version with commit d15121be7485, `Revert "softirq: Let ksoftirqd do its job"`. The
/// stable series 6.1 has not taken it.
const FIRST_PROMPT_KERNEL: (u32, u32) = (6, 5);
/// RHEL 9 calls all its kernels 5.14.0, and has taken that commit after this build of 9.2.
const LAST_DEFERRING_RHEL_BUILD: u32 = 284;

pub(super) struct Lender {
    /// Expires when the next order is late, so that a healthy host has no further wake-ups.
    timer: TimerFd,
    /// The deadline of the order that has set the timer.
    deadline: Mutex<Option<Moment>>,
    /// The running loans, the newest last. `None` after [`Self::stop`].
    loans: Mutex<Option<Vec<Loan>>>,
    /// A process id, or 0 until it is known.
    sender: AtomicI32,
    repld: AtomicI32,
}

impl Lender {
    pub(super) fn start() -> io::Result<Arc<Self>> {
        let lender = Arc::new(Self {
            timer: TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC)?,
            deadline: Mutex::default(),
            loans: Mutex::new(Some(Vec::new())),
            sender: AtomicI32::default(),
            repld: AtomicI32::default(),
        });
        let own = Arc::clone(&lender);
        std::thread::Builder::new().spawn(move || own.run())?;
        Ok(lender)
    }

    pub(super) fn set_repld(&self, pid: i32) {
        self.repld.store(pid, Relaxed);
    }

    /// Notes an order that holds `until` then. A new deadline is late after half of that time. An
    /// order that only repeats the deadline does not count, because the lease was not renewed.
    pub(super) fn on_order(&self, sender: i32, now: Moment, until: Moment) {
        self.sender.store(sender, Relaxed);
        let (time, mut deadline) = (until.since(now), lock(&self.deadline));
        if deadline.is_none_or(|old| old.0.abs_diff(until.0) > time / RENEWAL_SHARE) {
            *deadline = Some(until);
            let late = Expiration::OneShot((time / 2).into());
            let _ = self.timer.set(late, TimerSetTimeFlags::empty());
        }
    }

    /// Ends all loans, and begins no further ones. They would outlast the silencer's process.
    pub(super) fn stop(&self) {
        *lock(&self.loans) = None;
    }

    fn run(&self) {
        let threads = soft_interrupt_threads();
        let ids = |is_meant: &dyn Fn(&&Stat) -> bool| {
            let meant = threads.iter().filter(is_meant);
            Vec::from_iter(meant.map(|stat| Pid::from_raw(stat.pid)))
        };
        let is_needed = uname().is_ok_and(|name| defers_packets(&name.release().to_string_lossy()));
        let kernel = ids(&|_| is_needed);
        // An ordinary thread that starts on a busy processor could stall while it holds a lock.
        LazyLock::force(&LINES);
        priority::raise_thread();
        // An earlier silencer may have been killed during its loans.
        self.lend(&ids(&|stat| stat.rt_priority != Some(0)), |_| ());
        while self.timer.wait().is_ok() {
            let mut lent_at = None;
            self.lend(&kernel, |is_lent| {
                if is_lent {
                    lent_at = Some(Moment::now());
                    log_fault(
                        "the lease's renewal is late: the silencer raises ksoftirqd".to_owned(),
                    );
                }
                self.lend_until_renewal();
            });
            if let Some(time) = lent_at.map(|at| Moment::now().since(at).as_secs_f32()) {
                log(format!(
                    "the silencer has lowered ksoftirqd after {time:.1} s"
                ));
            }
        }
    }

    fn lend_until_renewal(&self) {
        for _ in (0..ROUNDS_MAX).take_while(|_| matches!(self.timer.get(), Ok(None))) {
            let processes = [&self.sender, &self.repld].map(|pid| pid.load(Relaxed));
            for thread in processes.into_iter().flat_map(runnable_threads) {
                self.lend(&[thread], |is_lent| {
                    if is_lent {
                        std::thread::sleep(LOAN_TIME);
                    }
                });
            }
            std::thread::sleep(ROUND_PAUSE);
        }
    }

    /// Raises each thread with ordinary priority while `wait` runs. The argument of `wait` is true
    /// if a thread was raised. Calls may nest, but only one thread may hold loans.
    fn lend(&self, threads: &[Pid], wait: impl FnOnce(bool)) {
        let new = lock(&self.loans).as_mut().map_or(0..0, |loans| {
            let start = loans.len();
            loans.extend(threads.iter().copied().filter_map(Loan::begin));
            start..loans.len()
        });
        wait(!new.is_empty());
        if let Some(loans) = lock(&self.loans).as_mut() {
            loans.drain(new);
        }
    }
}

/// Whether the kernel with this release leaves all received packets to a runnable `ksoftirqd`.
/// Returns false if the release cannot be read.
fn defers_packets(release: &str) -> bool {
    let numbers = release.split(['.', '-']).map_while(|n| n.parse().ok());
    match Vec::<u32>::from_iter(numbers)[..] {
        [5, 14, 0, build, ..] if release.contains(".el9") => build <= LAST_DEFERRING_RHEL_BUILD,
        [major, minor, ..] => (major, minor) < FIRST_PROMPT_KERNEL,
        _ => false,
    }
}

/// Returns the `ksoftirqd` of each processor. They serve the whole machine, so only the silencer of a
/// unit may raise them. A container sees none.
fn soft_interrupt_threads() -> Vec<Stat> {
    if std::env::var_os(super::OF_UNIT).is_none() {
        return Vec::new();
    }
    (all_processes().into_iter().flatten())
        .filter_map(|process| process.ok()?.stat().ok())
        .filter(|stat| stat.ppid == KERNEL_PARENT_PID && stat.comm.starts_with("ksoftirqd/"))
        .collect()
}

fn runnable_threads(pid: i32) -> impl Iterator<Item = Pid> {
    let threads = Process::new(pid).and_then(|process| process.tasks());
    (threads.into_iter().flatten())
        .filter_map(|thread| thread.ok()?.stat().ok())
        .filter(|stat| stat.state == 'R' && stat.comm != DATA_THREAD)
        .map(|stat| Pid::from_raw(stat.pid))
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Instant;

    use super::*;

    const WAIT: Duration = Duration::from_secs(60);
    const START: Moment = Moment(Duration::ZERO);

    /// Keeps this thread runnable until its real-time priority is `wanted`.
    fn spin_until(wanted: u32) {
        let (began, id) = (Instant::now(), nix::unistd::gettid().as_raw());
        let own = Process::myself().unwrap().task_from_tid(id).unwrap();
        while own.stat().unwrap().rt_priority != Some(wanted) {
            assert!(began.elapsed() < WAIT, "no priority {wanted}");
        }
    }

    fn may_raise() -> bool {
        let trial = Command::new("chrt").args(["20", "true"]).output();
        trial.is_ok_and(|trial| trial.status.success())
    }

    #[test]
    fn a_stop_ends_the_loans_for_good() {
        if !may_raise() {
            return repl_testing::report_skip("needs real-time priority");
        }
        priority::enable();
        let (lender, own) = (Lender::start().unwrap(), [nix::unistd::gettid()]);
        lender.lend(&own, |_| {
            spin_until(19);
            lender.stop();
            spin_until(0);
        });
        lender.lend(&own, |is_lent| assert!(!is_lent));
    }

    #[test]
    fn only_kernels_that_defer_packets_need_the_loan() {
        for (release, is_needed) in [
            ("6.1.0-41-amd64", true),
            ("6.1.176", true),
            ("6.4.16+", true),
            ("6.5.0-rc1", false),
            ("6.12.48+deb13-amd64", false),
            ("7.0.1", false),
            ("5.14.0-284.30.1.el9_2.x86_64", true),
            ("5.14.0-362.8.1.el9_3.x86_64", false),
            ("5.14.0-611.el9.x86_64", false),
            ("5.15.0-302.167.6.el9uek.x86_64", true),
            ("custom", false),
        ] {
            assert_eq!(defers_packets(release), is_needed, "{release}");
        }
    }

    #[test]
    fn only_a_new_deadline_sets_the_timer() {
        let lender = Lender::start().unwrap();
        let is_set = [(0, 100), (10, 101), (20, 120), (30, 90)].map(|(now, until)| {
            lender.timer.unset().unwrap();
            lender.on_order(0, START.after(now * WAIT), START.after(until * WAIT));
            lender.timer.get().unwrap().is_some()
        });
        assert_eq!(is_set, [true, false, true, true]);
    }

    #[test]
    fn a_late_order_lends_priority_to_either_program_and_takes_it_back() {
        if !may_raise() {
            return repl_testing::report_skip("needs real-time priority");
        }
        priority::enable();
        let (lender, own) = (Lender::start().unwrap(), Pid::this().as_raw());
        for (sender, repld) in [(own, 0), (0, own)] {
            lender.set_repld(repld);
            lender.on_order(sender, START, START.after(LOAN_TIME));
            spin_until(19);
            lender.on_order(sender, START, START.after(100 * WAIT));
            spin_until(0);
        }
    }
}
