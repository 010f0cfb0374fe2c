//! Restarts under a reservation, in the steps that `repld` takes, and the driver's part in
//! reservations.

use replicator::io::AdminCommand;
use replicator::reservation::RESERVATION_MS_MAX;

use super::cluster::Cluster;
use crate::model::clock::{MS, SECOND};
use crate::model::events::Event;
use crate::model::node::NodeEvent;
use crate::model::restarts::Step;

/// The time between two looks at a restart in progress.
const POLL_NS: u64 = 10 * MS;

impl Cluster {
    /// Asks for a reservation, and returns the id of the command.
    pub(crate) fn begin_reserve(&mut self, node: usize, duration_ms: u32) -> u64 {
        let id = self.next_id();
        self.restarts.requested.insert(id, duration_ms);
        self.post(node, NodeEvent::Reserve { id, duration_ms });
        id
    }

    pub(crate) fn release_reservation(&mut self, node: usize) {
        self.post(node, NodeEvent::ReleaseReservation);
    }

    /// Checks a reservation if command `id` has asked for one and has succeeded.
    pub(super) fn observe_grant(&mut self, node: usize, id: u64) {
        let Some(&duration_ms) = self.restarts.requested.get(&id) else {
            return;
        };
        self.restarts.granted += 1;
        let (n, checks_timing) = (&self.nodes[node], self.checks_timing());
        let view = n.replica.as_ref().and_then(|r| r.reservation());
        if let Some(until) = view.and_then(|v| v.granted_until).filter(|_| checks_timing) {
            let history = &mut self.history;
            history
                .reservations
                .on_grant(n, (duration_ms, until), &self.nodes, &history.log);
        }
    }

    /// Delivers the last release from `holder` to `voter` once more, as if it had been delayed.
    /// Returns whether there was one, on a connection that still works.
    pub(crate) fn repeat_release(&mut self, holder: usize, voter: usize) -> bool {
        let Some((end, frame)) = self.restarts.releases.get(&(holder, voter)).cloned() else {
            return false;
        };
        let works = self.net.conns[end.0].up == [true; 2] && self.net.passes(holder, voter);
        if works {
            self.post_to_end(end, NodeEvent::Repeated(end, Box::new(frame)));
        }
        works
    }

    /// Starts the restart of a Primary. Returns false if it is restarting already.
    pub(crate) fn begin_restart(&mut self, node: usize, duration_ms: u32) -> bool {
        if self.restarts.steps.contains_key(&node) {
            return false;
        }
        let step = Step::Reserving(self.begin_reserve(node, duration_ms));
        self.continue_restart(node, step);
        true
    }

    fn continue_restart(&mut self, node: usize, step: Step) {
        let boot = self.nodes[node].boot;
        self.restarts.steps.insert(node, (step, boot));
        self.after(POLL_NS, Event::RestartStep(node));
    }

    /// Takes the next step of a restart, if the current one is complete.
    pub(super) fn advance_restart(&mut self, node: usize) {
        let Some((step, boot)) = self.restarts.steps.remove(&node) else {
            return;
        };
        let succeeded = |id| self.admin_results.get(&id).map(Result::is_ok);
        let next = match step {
            Step::Down if self.up(node) => self.resume_after_restart(node),
            Step::Down => (!self.nodes[node].damage.fatal).then_some(step),
            // A fault has ended the process. Its successor finds the reservation in the superblock.
            _ if self.nodes[node].boot != boot => Some(Step::Down),
            Step::Reserving(id) => match succeeded(id) {
                Some(true) => Some(Step::Demoting(self.admin(node, AdminCommand::Demote))),
                Some(false) => None,
                None => Some(step),
            },
            Step::Demoting(_) if self.rng.restarts.chance(10) => Some(self.replace_process(node)),
            Step::Demoting(id) if succeeded(id).is_some() => {
                self.nodes[node].drained = true;
                Some(Step::Draining(self.admin(node, AdminCommand::Drain)))
            }
            Step::Draining(id) if succeeded(id).is_some() => Some(self.replace_process(node)),
            Step::Promoting(id) if succeeded(id).is_some() => {
                self.release_reservation(node);
                None
            }
            Step::Demoting(_) | Step::Draining(_) | Step::Promoting(_) => Some(step),
        };
        if let Some(step) = next {
            self.continue_restart(node, step);
        }
    }

    /// Ends a node's process. The next one usually starts soon, and at times after the reservation.
    fn replace_process(&mut self, node: usize) -> Step {
        self.crash(node, false);
        let (rng, lease) = (
            &mut self.rng.restarts,
            u64::from(self.options.lease_ms) * MS,
        );
        let within = rng.pick(&[lease / 4, 2 * lease, 2 * lease, 6 * lease]);
        let (wait, boot) = (rng.below(within), self.nodes[node].boot);
        self.nodes[node].away_until = self.now + wait;
        self.after(wait, Event::Restart { node, boot });
        Step::Down
    }

    /// Promotes the new process. At times it gives up instead, and releases the reservation.
    fn resume_after_restart(&mut self, node: usize) -> Option<Step> {
        if self.rng.restarts.chance(25) {
            self.release_reservation(node);
            return None;
        }
        let deadline = self.deadline(node, 3 * SECOND);
        let id = self.admin(node, AdminCommand::Promote { deadline });
        Some(Step::Promoting(id))
    }

    /// Checks that the reservations of these nodes run out (R2).
    pub(super) fn outwait_reservations(&mut self, nodes: &[usize]) {
        let Some(&longest_ms) = self.restarts.requested.values().max() else {
            return;
        };
        let keeps = |c: &Self, node: usize| {
            let replica = c.nodes[node].replica.as_ref();
            replica.is_some_and(|r| r.reservation().is_some()) && !c.nodes[node].view.failed
        };
        // The margin covers loose clocks, and a request that is still under way.
        let limit = 2 * u64::from(longest_ms.min(RESERVATION_MS_MAX)) * MS + 5 * SECOND;
        assert!(
            self.run_until(limit, |c| !nodes.iter().any(|&node| keeps(c, node))),
            "R2: a reservation of at most {longest_ms} ms does not run out"
        );
    }
}
