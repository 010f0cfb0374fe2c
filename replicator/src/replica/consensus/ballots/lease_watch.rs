//! Detects a living Primary that this node cannot reach, from the leases that the voters report.
//!
//! One report cannot tell a living Primary from one that has just died. A voter's lease ends later
//! than it first reported only if heartbeats still arrive there.

use super::Context;
use crate::io::AdminError;
use crate::memory::Memory;
use crate::quorum::NodeReport;
use crate::replica::common::lease;
use crate::types::*;

/// A voter that has received a heartbeat since the ballot began.
#[derive(Clone, Copy, Debug)]
struct Renewal {
    voter: NodeId,
    primary: NodeId,
    /// The earliest time at which the renewed lease can end.
    until: Time,
}

/// The leases that the voters have reported during one ballot.
#[derive(Debug)]
pub(super) struct LeaseWatch {
    began_at: Time,
    /// For each voter, the latest time at which the lease in its first report can end.
    first_end: [Option<Time>; NODES_MAX],
    renewal: Option<Renewal>,
}

fn wait_ns((_, report): &NodeReport) -> u64 {
    u64::from(report.lease_wait_ms) * 1_000_000
}

impl LeaseWatch {
    pub(super) fn new(now: Time) -> Self {
        Self {
            began_at: now,
            first_end: [None; NODES_MAX],
            renewal: None,
        }
    }

    /// Notes the answers to a request that was sent at `asked_at`.
    pub(super) fn observe<M: Memory>(
        &mut self,
        cx: &Context<'_, M>,
        asked_at: Time,
        answers: &[NodeReport],
    ) {
        for answer @ (voter, report) in answers {
            // Each millisecond covers the rounding in a report.
            let latest = lease::lengthened_ns(wait_ns(answer)) + 1_000_000;
            let earliest = lease::shortened_ns(wait_ns(answer)).saturating_sub(1_000_000);
            let first_end = &mut self.first_end[usize::from(voter.0)];
            let first_end = *first_end.get_or_insert(cx.env.now().after(latest));
            let until = asked_at.after(earliest);
            let primary = report.promised_to.filter(|node| *node != cx.env.me());
            if let Some(primary) = primary.filter(|_| earliest > 0 && until > first_end) {
                let voter = *voter;
                self.renewal = Some(Renewal {
                    voter,
                    primary,
                    until,
                });
            }
        }
    }

    /// The refusal to promote this node, if a voter still supports a Primary's renewed lease.
    pub(super) fn living_primary<M: Memory>(&self, cx: &Context<'_, M>) -> Option<AdminError> {
        // A promotion asks again only at the end of a lease, so the evidence may be that old.
        let slack_ns = lease::voter_wait_ns(cx.disk) / 2;
        let renewal = self.renewal?;
        let (voter, primary) = (cx.env.name(renewal.voter), cx.env.name(renewal.primary));
        (cx.env.now() < renewal.until.after(slack_ns)).then(|| {
            AdminError::OtherPrimary(message!(
                "{primary} is still Primary: its heartbeats reach {voter}. Repair the network \
                 between this node and {primary}, or stop repld on {primary}"
            ))
        })
    }

    /// How long a forced promotion must still wait for the leases in `answers`. It overrides a
    /// reservation (R4), so a wait that is longer than a lease counts only for one lease.
    pub(super) fn wait_for_force_ns<M: Memory>(
        &self,
        cx: &Context<'_, M>,
        answers: &[NodeReport],
    ) -> u64 {
        // The lease may have been lengthened while this node was away.
        let configured_ns = lease::lengthened_ns(cx.env.config().lease_ns());
        let lease_ns = lease::voter_wait_ns(cx.disk).max(configured_ns) + 1_000_000;
        let first_lease_ns = self.began_at.after(lease_ns).since(cx.env.now());
        let waits = answers.iter().map(|answer| match wait_ns(answer) {
            ns if ns <= lease_ns => ns,
            _ if answer.0 == cx.env.me() => cx.tracker.lease_left_ns(cx.env.now(), lease_ns),
            _ => first_lease_ns,
        });
        waits.max().unwrap_or(0)
    }
}
