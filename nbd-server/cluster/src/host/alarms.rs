//! Timers that wake their thread only once. tokio's timer wheel also wakes it for each level that a
//! timer descends, which doubles the wake-ups of an idle thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::Semaphore;

thread_local! {
    static SCHEDULE: RefCell<Weak<Schedule>> = const { RefCell::new(Weak::new()) };
}

pub(crate) type Alarm = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Sleeps until `at`. On a thread that does not run [`drive`], this is a timer of tokio.
pub fn alarm(at: Instant) -> Alarm {
    Box::pin(async move {
        let gate = SCHEDULE.with_borrow(|schedule| schedule.upgrade()?.add(at).ok());
        if let Some(gate) = gate {
            let _closed = gate.acquire().await;
        }
        if Instant::now() < at {
            tokio::time::sleep_until(at.into()).await;
        }
    })
}

/// Serves the alarms of this thread. After an error, they continue on tokio's timers.
pub async fn drive() -> io::Result<Infallible> {
    let schedule = Rc::new(Schedule {
        timer: TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC)?,
        gates: RefCell::default(),
    });
    // This type is tokio's only safe way to wait for any readable descriptor.
    let expired = Receiver::from_owned_fd_unchecked(schedule.timer.as_fd().try_clone_to_owned()?)?;
    SCHEDULE.set(Rc::downgrade(&schedule));
    loop {
        expired.readable().await?;
        // Setting the timer clears its count, so only tokio's note of the event is cleared here.
        let _ = expired.try_io::<()>(|| Err(io::ErrorKind::WouldBlock.into()));
        schedule.ring()?;
    }
}

/// A semaphore without permits. Dropping this closes it, which wakes the tasks that wait for it.
struct Gate(Arc<Semaphore>);

impl Gate {
    fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.0.close();
    }
}

struct Schedule {
    /// Expires at the time of the first gate, or earlier.
    timer: TimerFd,
    gates: RefCell<BTreeMap<Instant, Gate>>,
}

impl Schedule {
    fn add(&self, at: Instant) -> nix::Result<Arc<Semaphore>> {
        let mut gates = self.gates.borrow_mut();
        if !gates.contains_key(&at) {
            gates.retain(|_, gate| gate.is_awaited());
            if gates.keys().next().is_none_or(|first| at < *first) {
                self.set_timer(at)?;
            }
        }
        let gate = gates
            .entry(at)
            .or_insert_with(|| Gate(Semaphore::new(0).into()));
        Ok(Arc::clone(&gate.0))
    }

    fn ring(&self) -> nix::Result<()> {
        let (mut gates, now) = (self.gates.borrow_mut(), Instant::now());
        gates.retain(|at, gate| now < *at && gate.is_awaited());
        gates
            .keys()
            .next()
            .map_or(Ok(()), |first| self.set_timer(*first))
    }

    fn set_timer(&self, at: Instant) -> nix::Result<()> {
        // Zero would stop the timer.
        let left = at
            .saturating_duration_since(Instant::now())
            .max(Duration::from_nanos(1));
        self.timer
            .set(Expiration::OneShot(left.into()), TimerSetTimeFlags::empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(ms: u64) -> Instant {
        Instant::now() + Duration::from_millis(ms)
    }

    /// The runtime has no timers of its own, so an alarm that rings early panics.
    #[test]
    fn alarms_ring_beside_later_equal_and_cancelled_ones() {
        let sequence = async {
            let at = after(20);
            tokio::join!(alarm(at), alarm(at), alarm(after(10)), alarm(after(0)));
            assert!(Instant::now() >= at);
            for _ in 0..100 {
                tokio::select! {
                    biased;
                    () = alarm(after(5)) => {}
                    () = async {} => {}
                }
            }
            let count = SCHEDULE.with_borrow(|own| own.upgrade().unwrap().gates.borrow().len());
            assert_eq!(count, 2);
            alarm(after(20)).await;
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build();
        runtime.unwrap().block_on(async {
            tokio::select! {
                biased;
                Err(error) = drive() => panic!("{error}"),
                () = alarm(after(30_000)) => panic!("an alarm is late"),
                () = sequence => {}
            }
        });
    }

    #[tokio::test]
    async fn an_alarm_keeps_its_time_when_the_driver_ends() {
        let at = after(50);
        let driver = async { drop(tokio::time::timeout(Duration::from_millis(5), drive()).await) };
        let waiter = tokio::time::timeout(Duration::from_secs(30), alarm(at));
        assert!(tokio::join!(biased; driver, waiter).1.is_ok());
        assert!(Instant::now() >= at);
    }
}
