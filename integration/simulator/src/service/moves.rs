//! The steps of `replctl move`: announce the move, wait until all hosts accept it, and begin.

use supervisor::Move;

use super::host::Host;
use super::host::status::answers;
use super::setup::{HOSTS, STOP_TIMEOUT_NS, host_named};
use crate::world::{Cluster, SECOND};

const ACCEPT_TIMEOUT_NS: u64 = 10 * SECOND;
const LIFETIME_NS: u64 = STOP_TIMEOUT_NS + 120 * SECOND;

/// A move that is announced, and has not begun.
pub(super) struct Mover {
    from: usize,
    planned: Move,
    told: Vec<usize>,
    until: u64,
}

impl Mover {
    /// Returns `None` if the command would refuse the move.
    pub(super) fn announce(
        c: &Cluster,
        hosts: &mut [Host],
        from: usize,
        to: usize,
    ) -> Option<Self> {
        let epoch = c.nodes[from].view.epoch.0;
        let told = Vec::from_iter((0..c.options.nodes).filter(|&host| answers(c, from, host)));
        let is_ready = hosts[to].repld.published.as_ref()?.ready_in_epoch == Some(epoch)
            && c.is_fed(from, to)
            && !c.nodes[to].view.fenced;
        let is_free = hosts[from]
            .repld
            .planned
            .as_ref()
            .is_none_or(|(other, _)| other.epoch < epoch);
        if !(c.primary() == Some(from)
            && told.contains(&from)
            && told.contains(&to)
            && is_ready
            && is_free)
        {
            return None;
        }
        let planned = Move {
            to: HOSTS[to].to_owned(),
            epoch,
            has_begun: false,
        };
        for &host in &told {
            hosts[host].repld.planned = Some((planned.clone(), c.now + LIFETIME_NS));
        }
        Some(Self {
            from,
            planned,
            told,
            until: c.now + ACCEPT_TIMEOUT_NS,
        })
    }

    /// Begins or cancels the move once that is due. Returns whether the command has ended.
    pub(super) fn advance(&self, c: &Cluster, hosts: &mut [Host]) -> bool {
        let accepts = |&host: &usize| {
            let published = hosts[host].repld.published.as_ref();
            answers(c, self.from, host)
                && published.is_some_and(|p| p.accepted_move.as_ref() == Some(&self.planned))
        };
        // The target's test of its access to the provider may have failed since the announcement.
        let target = &hosts[host_named(&self.planned.to)];
        let is_ready = !target.cx.setup.has_provider
            || target
                .repld
                .published
                .as_ref()
                .is_some_and(|p| p.ready_in_epoch == Some(self.planned.epoch));
        if is_ready
            && self.told.iter().all(accepts)
            && let Some((planned, _)) = &mut hosts[self.from].repld.planned
        {
            planned.has_begun = true;
            return true;
        }
        let is_late = c.now >= self.until;
        for &host in self
            .told
            .iter()
            .filter(|&&host| is_late && answers(c, self.from, host))
        {
            hosts[host].repld.planned = None;
        }
        is_late
    }
}
