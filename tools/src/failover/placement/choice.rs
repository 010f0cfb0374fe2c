//! Chooses the host for the service of `[service]`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nbd_server::admin::service::ServiceReport;
use nbd_server::admin::{DiskState, Health, PeerStatus, Replication, Status};
use nbd_server::internal::admin::placement::{Fitness, Reach};

use crate::failover::judge::is_eligible;

/// Whether a node could take over, judged only by states that the loss of the Primary leaves alone.
/// Otherwise all nodes would briefly pass each other over, and request promotion together.
pub(super) fn is_ready(status: &Status) -> bool {
    let is_broken = |state| matches!(state, DiskState::Failed | DiskState::Inconsistent);
    status.quorum == Some(true)
        && status.health != Health::Down
        && !status.volumes.iter().any(|v| is_broken(v.disk_state))
}

/// This node's view of all hosts.
pub(super) struct Choice<'a> {
    pub(super) status: &'a Status,
    pub(super) own: Fitness,
    pub(super) reports: &'a BTreeMap<String, ServiceReport>,
    pub(super) prefer: Option<&'a str>,
}

impl<'a> Choice<'a> {
    /// The peers that would request promotion. No other peer is waited for.
    fn candidates(&self) -> impl Iterator<Item = (&'a PeerStatus, &'a ServiceReport)> {
        let peers = self.status.peers.iter().filter(|peer| is_eligible(peer));
        let peers = peers.filter_map(|peer| Some((peer, self.reports.get(&peer.name)?)));
        peers.filter(|(_, report)| report.fitness.ready_in_epoch.is_some())
    }

    /// The candidates that follow this Primary, and have all its data.
    fn heirs(&self) -> impl Iterator<Item = (&'a str, &'a ServiceReport)> {
        let heirs = self.candidates().filter(|(peer, report)| {
            report.fitness.ready_in_epoch == Some(self.status.epoch)
                && peer.disk_state == DiskState::UpToDate
                && peer.replication == Replication::Established
        });
        heirs.map(|(peer, report)| (peer.name.as_str(), report))
    }

    /// Returns the sort key of a host among those with the same data. The smallest goes first.
    fn rank(&self, name: &'a str, fitness: Fitness) -> (bool, bool, bool, &'a str) {
        let is_other = self.prefer != Some(name);
        (
            fitness.gateway.is_cut_off(),
            fitness.has_failed,
            is_other,
            name,
        )
    }

    /// Returns the number of nodes that request promotion before this one. A node with a shorter
    /// log does not request it, and the `former` Primary may be dead, so neither is waited for.
    pub(super) fn place(&self, former: Option<&str>) -> u32 {
        let key =
            |name, log, fitness| (former == Some(name), Reverse(log), self.rank(name, fitness));
        let own = key(&self.status.node, self.status.seq.durable, self.own);
        let is_last = self.own.ready_in_epoch.is_none();
        let is_better = |(peer, report): (&'a PeerStatus, &ServiceReport)| {
            u32::from(is_last || key(&peer.name, peer.durable_seq, report.fitness) < own)
        };
        self.candidates().map(is_better).sum()
    }

    /// Whether a service that has failed on this Primary has a better chance on another host.
    pub(super) fn has_untried_host(&self) -> bool {
        self.heirs().any(|(_, report)| {
            let is_worse = report.fitness.gateway.is_cut_off() && !self.own.gateway.is_cut_off();
            !report.fitness.has_failed && !is_worse
        })
    }

    /// Returns the best host that has the gateway, if this Primary has lost it.
    pub(super) fn host_with_gateway(&self) -> Option<&'a str> {
        let heirs = self.heirs().filter(|(_, report)| {
            self.own.gateway == Reach::Lost && report.fitness.gateway == Reach::Steady
        });
        let best = heirs.min_by_key(|(name, report)| self.rank(name, report.fitness));
        best.map(|(name, _)| name)
    }
}

#[cfg(test)]
mod tests {
    use nbd_server::admin::{Connection, Membership};

    use super::*;

    /// Changes the state of `pbx-b`.
    type Change = fn(&mut PeerStatus, &mut Fitness);

    const UNFIT: [Change; 4] = [
        |peer, _| peer.connection = Connection::Connecting,
        |peer, _| peer.fenced = Some(true),
        |peer, _| peer.membership = Some(Membership::Dropped),
        |_, fitness| fitness.ready_in_epoch = None,
    ];
    const BEHIND: [Change; 3] = [
        |peer, _| peer.disk_state = DiskState::Outdated,
        |peer, _| peer.replication = Replication::SyncSource,
        |_, fitness| fitness.ready_in_epoch = Some(1),
    ];

    /// Asks `pbx-a`, whose pings have this result. `pbx-b` is healthy and preferred.
    fn ask<T>(gateway: Reach, change: Change, question: impl Fn(Choice<'_>) -> T) -> T {
        let (mut status, mut report) = (crate::status::example(), ServiceReport::default());
        (report.fitness.ready_in_epoch, report.fitness.gateway) =
            (Some(status.epoch), Reach::Steady);
        let (own, peer) = (
            Fitness {
                gateway,
                ..report.fitness
            },
            &mut status.peers[0],
        );
        (peer.fenced, peer.membership) = (Some(false), Some(Membership::Member));
        (peer.durable_seq, status.seq.durable) = (Some(9), Some(9));
        change(peer, &mut report.fitness);
        question(Choice {
            status: &status,
            own,
            reports: &[("pbx-b".to_owned(), report)].into(),
            prefer: Some("pbx-b"),
        })
    }

    #[test]
    fn the_preferred_host_goes_first_only_if_nothing_speaks_against_it() {
        let place = |change, former| ask(Reach::Steady, change, |choice| choice.place(former));
        assert_eq!(
            [place(|_, _| (), None), place(|_, _| (), Some("pbx-b"))],
            [1, 0]
        );
        let worse: [Change; 3] = [
            |peer, _| peer.durable_seq = Some(8),
            |_, fitness| fitness.gateway = Reach::Silent,
            |_, fitness| fitness.has_failed = true,
        ];
        for (number, change) in UNFIT.into_iter().chain(worse).enumerate() {
            assert_eq!(place(change, None), 0, "{number}");
        }
    }

    #[test]
    fn a_host_that_is_not_ready_goes_after_the_former_primary() {
        let place = ask(
            Reach::Steady,
            |_, _| (),
            |mut choice| {
                choice.own.ready_in_epoch = None;
                choice.place(Some("pbx-b"))
            },
        );
        assert_eq!(place, 1);
    }

    #[test]
    fn a_host_with_the_gateway_goes_first_even_after_a_failure() {
        let failed: Change = |_, fitness| fitness.has_failed = true;
        assert_eq!(ask(Reach::Silent, failed, |choice| choice.place(None)), 1);
    }

    #[test]
    fn only_a_lost_gateway_moves_the_service_and_only_to_a_fit_host_that_has_it() {
        let moves = |own, change| ask(own, change, |c| c.host_with_gateway().is_some());
        let own = [Reach::Lost, Reach::Silent, Reach::Steady, Reach::Forbidden];
        assert_eq!(
            own.map(|own| moves(own, |_, _| ())),
            [true, false, false, false]
        );
        let doubtful: [Change; 2] = [
            |_, fitness| fitness.gateway = Reach::Lost,
            |_, fitness| fitness.gateway = Reach::Unknown,
        ];
        for (number, change) in [&UNFIT[..], &BEHIND, &doubtful]
            .concat()
            .into_iter()
            .enumerate()
        {
            assert!(!moves(Reach::Lost, change), "{number}");
        }
    }

    #[test]
    fn a_failed_service_moves_only_to_a_fit_host_on_which_it_has_not_failed() {
        let moves = |own, change| ask(own, change, |choice| choice.has_untried_host());
        let worse: [Change; 2] = [
            |_, fitness| fitness.gateway = Reach::Lost,
            |_, fitness| fitness.has_failed = true,
        ];
        assert!(moves(Reach::Lost, worse[0]) && moves(Reach::Steady, |_, _| ()));
        for (number, change) in [&UNFIT[..], &BEHIND, &worse]
            .concat()
            .into_iter()
            .enumerate()
        {
            assert!(!moves(Reach::Steady, change), "{number}");
        }
    }
}
