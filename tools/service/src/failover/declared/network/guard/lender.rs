//! Frees a raised thread of `auto-failover` or `repld` that waits for an ordinary one.
//!
//! A real-time phone server can take the processor from an ordinary thread that holds a lock, such as
//! the allocator's. The lease is then not confirmed for seconds. The guard shares no lock with those
//! programs, so when an order is late, it lets each of their runnable threads run for a moment.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering::Relaxed};
use std::time::Duration;

use nbd_server::internal::host::priority;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::unistd::Pid;
use procfs::process::Process;

/// Long enough to leave a lock, and short beside the 20 ms between two packets of audio.
const LOAN_TIME: Duration = Duration::from_millis(2);
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// An order that is still missing after so many rounds has another cause.
const ROUNDS_MAX: usize = 100;
/// This thread of `repld` has a lender of its own, whose changes a loan could undo.
const DATA_THREAD: &str = "data";

pub(super) struct Lender {
    /// Expires when the next order is late, so that a healthy host has no further wake-ups.
    timer: TimerFd,
    /// A process id, or 0 until it is known.
    sender: AtomicI32,
    repld: AtomicI32,
}

impl Lender {
    pub(super) fn start() -> io::Result<Arc<Self>> {
        let lender = Arc::new(Self {
            timer: TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC)?,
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

    /// Notes an order that holds for `time`. The next one is late after half of that.
    pub(super) fn on_order(&self, sender: i32, time: Duration) {
        self.sender.store(sender, Relaxed);
        let late = Expiration::OneShot((time / 2).into());
        let _ = self.timer.set(late, TimerSetTimeFlags::empty());
    }

    fn run(&self) {
        priority::raise_thread();
        while self.timer.wait().is_ok() {
            for _ in (0..ROUNDS_MAX).take_while(|_| matches!(self.timer.get(), Ok(None))) {
                let processes = [&self.sender, &self.repld].map(|pid| pid.load(Relaxed));
                for thread in processes.into_iter().flat_map(runnable_threads) {
                    priority::lend(thread, LOAN_TIME);
                }
                std::thread::sleep(ROUND_PAUSE);
            }
        }
    }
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

    /// Keeps this thread runnable until its real-time priority is `wanted`.
    fn spin_until(wanted: u32) {
        let (began, id) = (Instant::now(), nix::unistd::gettid().as_raw());
        let own = Process::myself().unwrap().task_from_tid(id).unwrap();
        while own.stat().unwrap().rt_priority != Some(wanted) {
            assert!(began.elapsed() < WAIT, "no priority {wanted}");
        }
    }

    #[test]
    fn a_late_order_lends_priority_to_either_program_and_takes_it_back() {
        let trial = Command::new("chrt").args(["20", "true"]).output();
        if !trial.is_ok_and(|trial| trial.status.success()) {
            return repl_testing::report_skip("needs real-time priority");
        }
        priority::enable();
        let (lender, own) = (Lender::start().unwrap(), Pid::this().as_raw());
        for (sender, repld) in [(own, 0), (0, own)] {
            lender.set_repld(repld);
            lender.on_order(sender, LOAN_TIME);
            spin_until(19);
            lender.on_order(sender, 100 * WAIT);
            spin_until(0);
        }
    }
}
