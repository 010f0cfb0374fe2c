//! Decides when the data thread runs ahead of the phone server.
//!
//! The data thread renews the lease, serves the clients, resyncs and verifies. It is raised while its
//! work is light, and *yields* during bulk work. A thread that gets no processor cannot raise itself,
//! so a second thread then lends it the priority for single turns.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

use nix::unistd::{Pid, gettid};
use replicator::types::Time;
use replicator::view::ReplicationState::{Established, Off};
use replicator::view::{Role, View};

use super::priority;
use crate::host::bounded;
use crate::host::cpu_budget::CpuBudget;

/// A yielding thread is raised if it has work, and completes no turn in this time.
const PATIENCE: Duration = Duration::from_millis(25);
/// A Primary does not yield with less of its lease left. Timely renewals leave 80 %.
const LEASE_PERCENT_MIN: u64 = 65;
/// Above any configured lease. The lease of the only member has no limit.
const UNLIMITED_NANOS: u64 = 3600 * 1_000_000_000;

/// The state that the two threads share.
#[derive(Debug, Default)]
struct Shared {
    yields: AtomicBool,
    turns: AtomicU64,
    is_lent: AtomicBool,
}

/// The data thread's side.
#[derive(Debug)]
pub(super) struct Precedence {
    shared: Arc<Shared>,
    lender: Thread,
    budget: CpuBudget,
    lease: LeaseGauge,
}

impl Precedence {
    /// Raises the calling thread. Returns `None` if it stays ordinary.
    pub(super) fn claim() -> Option<Self> {
        let shared = priority::is_enabled().then(Arc::default)?;
        let (watched, data) = (Arc::downgrade(&shared), gettid());
        let lender = thread::Builder::new().name("precedence".into());
        let lender = lender.spawn(move || lend(&watched, data)).ok()?;
        priority::raise_thread();
        Some(Self {
            shared,
            lender: lender.thread().clone(),
            budget: CpuBudget::default(),
            lease: LeaseGauge::default(),
        })
    }

    /// Ends a turn. Returns whether the caller must submit its operations, and call [`Self::lower`].
    pub(super) fn must_lower(&mut self, view: &View, now: Time) -> bool {
        let is_bulk = self.budget.is_spent(now)
            || view.verify.by.is_some()
            || view
                .peers
                .iter()
                .any(|peer| !matches!(peer.replication, Off | Established));
        let is_urgent = view.role == Role::Primary && self.lease.is_low(view.lease_until, now);
        let yields = is_bulk && !is_urgent;
        let has_yielded = self.shared.yields.swap(yields, SeqCst);
        self.shared.turns.fetch_add(1, SeqCst);
        match (has_yielded, yields) {
            (true, false) => _ = priority::raise(gettid()),
            (false, true) => self.lender.unpark(),
            _ => {}
        }
        yields && (self.shared.is_lent.load(SeqCst) || !has_yielded)
    }

    pub(super) fn lower(&self) {
        self.shared.is_lent.store(false, SeqCst);
        priority::lower(gettid());
    }
}

fn lend(shared: &Weak<Shared>, data: Pid) {
    priority::raise_thread();
    let mut before = None;
    while let Some(shared) = shared.upgrade() {
        let turns = shared
            .yields
            .load(SeqCst)
            .then(|| shared.turns.load(SeqCst));
        if turns.is_some() && turns == before && !is_asleep(data) {
            priority::raise(data);
            shared.is_lent.store(true, SeqCst);
        }
        before = turns;
        match turns {
            Some(_) => thread::sleep(PATIENCE),
            None => thread::park(),
        }
    }
}

fn is_asleep(thread: Pid) -> bool {
    let stat = bounded::text(format!("/proc/self/task/{thread}/stat"));
    stat.is_ok_and(|stat| stat.contains(") S "))
}

/// Compares the rest of the lease with its length at recent renewals.
#[derive(Debug, Default)]
struct LeaseGauge {
    until: Time,
    length_nanos: u64,
}

impl LeaseGauge {
    fn is_low(&mut self, until: Time, now: Time) -> bool {
        if until.since(now) > UNLIMITED_NANOS {
            return false;
        }
        if std::mem::replace(&mut self.until, until) != until {
            // A late renewal looks short, so a lease that `adjust` has shortened is followed slowly.
            self.length_nanos = until
                .since(now)
                .max(self.length_nanos - self.length_nanos / 64);
        }
        until.since(now) <= self.length_nanos / 100 * LEASE_PERCENT_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_is_low_after_a_missed_or_late_renewal() {
        let mut gauge = LeaseGauge::default();
        assert!(!gauge.is_low(Time(u64::MAX), Time(0)));
        let low = [
            (1000, 0),
            (1000, 200),
            (1000, 400),
            (1200, 700),
            (1800, 800),
        ]
        .map(|(until_ms, now_ms)| gauge.is_low(Time(until_ms << 20), Time(now_ms << 20)));
        assert_eq!(low, [false, false, true, true, false]);
    }
}
