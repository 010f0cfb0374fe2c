//! Decides from the log and the views when a Primary may have a lease without votes (O1, O2), and
//! checks that each such lease stays true (O3).

use replicator::types::{Epoch, Time};
use replicator::view::{Membership, PeerView, Role, View};

use super::log::LogChecker;
use crate::model::node::Node;

/// A lease that a Primary has shown beyond the support of its voters.
#[derive(Clone, Copy)]
struct Shown {
    epoch: Epoch,
    /// The end, in virtual time.
    until: u64,
}

/// The exemption of one node.
#[derive(Default)]
pub(super) struct Exemption {
    is_exempt: bool,
    longest_lease_ns: u64,
    /// The latest end that the own lease may have, on the node's clock.
    pub(super) allowed_until: Time,
    shown: Option<Shown>,
}

impl Exemption {
    /// Takes the new view of `node`, whose voters support its lease until `supported_until`.
    pub(super) fn on_turn(
        &mut self,
        node: &Node,
        view: &View,
        supported_until: Time,
        now: u64,
        log: &LogChecker,
    ) {
        self.longest_lease_ns = self.longest_lease_ns.max(node.config.lease_ns());
        let is_rival = |p: &PeerView| p.apart.is_some() && p.membership != Membership::Out;
        if view.role != Role::Primary || view.peers.iter().any(is_rival) {
            (self.is_exempt, self.allowed_until) = (false, Time(0));
            return;
        }
        let (configs, local) = (
            log.configs_in_force(node.index, view.committed.0),
            node.clock.local(now),
        );
        let is_alone = configs.iter().all(|config| config.members() == 1);
        self.is_exempt = node.continues_alone
            && is_alone
            && !view.fenced
            && (self.is_exempt || local < supported_until);
        if self.is_exempt {
            self.allowed_until = local.after(self.longest_lease_ns / 100 * 99);
        }
        self.shown.take_if(|shown| shown.epoch != view.epoch);
        if view.lease_until > supported_until.max(local) {
            let (epoch, until) = (view.epoch, node.clock.global(view.lease_until));
            self.shown = Some(Shown { epoch, until });
        }
    }

    /// Checks that the own lease of `former` is over when another node begins to serve.
    pub(super) fn check_is_over(
        &self,
        former: usize,
        now: u64,
        ended_terms: &[(usize, Epoch)],
        log: &LogChecker,
    ) {
        let Some(Shown { epoch, until }) = self.shown else {
            return;
        };
        let has_ended = ended_terms.iter().any(|&(n, e)| n == former && e >= epoch);
        assert!(
            now >= until || has_ended || log.ended_cleanly(epoch.0),
            "O3: another node serves {} ns before the own lease of node {former} is over",
            until - now
        );
    }
}
