//! Converts the answers of `repld` to the observations of the state machine.

use std::sync::Arc;
use std::time::Duration;

use repl_base::nodes::queries::{has_current_disks, is_data_node};
use repl_cluster::admin::verdict::fitness;
use repl_cluster::admin::{Connection, DiskState, Membership, PeerStatus, Role, Status, Suspended};
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::admin::service::{self, ServiceView};
use repl_cluster::manager::admin::{offer, placement};
use repl_service::Clock;
use repl_service::pidfd::Process;
use supervisor::{
    Moment, Move, Network, Networks, NodeView, Orders, Peer, PeerReport, Phase, Reach, Reservation,
    Standing, Switch, WriteLease,
};

use super::peers::{Received, Reports};
use super::reporter::millis;

/// A node whose data thread has made no progress for this long is not promoted.
const SLOW_MS: u64 = 2_000;

/// A status received from `repld`.
#[derive(Debug, Clone)]
pub(super) struct Answer {
    /// A time just before the status was built.
    pub(super) at: Moment,
    pub(super) status: Arc<Status>,
    /// The `repld` process that answered, if it could be identified.
    pub(super) process: Option<Arc<Process>>,
}

pub(super) fn node(config: &Config, answer: &Answer, reports: &Reports) -> NodeView {
    let status = &*answer.status;
    let is_data = |peer: &&PeerStatus| is_data_node(config, &peer.name);
    let write_leases = status.write_leases.iter().map(|lease| WriteLease {
        volume: lease.volume.clone(),
        number: lease.number,
        is_connected: lease.connected == Some(true),
    });
    let peers = status.peers.iter().filter(is_data);
    NodeView {
        at: answer.at,
        epoch: status.epoch,
        is_primary: status.role == Role::Primary,
        primary: status.primary.clone(),
        lease_left: status.lease_left_ms.map(Duration::from_millis),
        lease: Duration::from_millis(status.limits.lease_ms.into()),
        has_quorum: status.quorum == Some(true),
        contact: status.majority_contact_ms.map(Duration::from_millis),
        is_fenced: status.fenced == Some(true),
        is_electable: is_electable(status)
            && (is_up_to_date(status) || status.votes.superseded_by.is_none()),
        is_up_to_date: is_up_to_date(status),
        is_ready: fitness::is_ready(status),
        io_waits: status.suspended != Suspended::No,
        durable_seq: status.seq.durable,
        peer_restarts: status
            .restart
            .as_ref()
            .is_some_and(|restart| restart.node != status.node),
        rewinds: status
            .rewinds()
            .any(|lease| config.service_may_use(&lease.volume)),
        write_leases: write_leases.collect(),
        peers: peers
            .map(|other| peer(status, other, reports.get(&other.name)))
            .collect(),
    }
}

fn has_usable_disks(status: &Status) -> bool {
    let is_broken = |state| matches!(state, DiskState::Failed | DiskState::Inconsistent);
    !status
        .volumes
        .iter()
        .any(|volume| is_broken(volume.disk_state))
}

fn is_electable(status: &Status) -> bool {
    // The first promotion of a resource is left to the operator.
    status.epoch > 0
        && has_usable_disks(status)
        && status.quorum == Some(true)
        && status.fenced == Some(false)
        && status.membership == Some(Membership::Member)
        && status.last_progress_ms.is_some_and(|ms| ms < SLOW_MS)
}

fn is_up_to_date(status: &Status) -> bool {
    !status.volumes.is_empty() && has_current_disks(status)
}

fn peer(status: &Status, peer: &PeerStatus, report: Option<&Received>) -> Peer {
    let reported = report
        .map(|received| received.report.fitness)
        .unwrap_or_default();
    Peer {
        name: peer.name.clone(),
        is_connected: peer.connection == Connection::Connected,
        is_eligible: fitness::is_eligible(peer),
        is_candidate: fitness::is_candidate(peer, reported),
        is_heir: fitness::is_heir(status, peer, reported),
        durable_seq: peer.durable_seq,
        report: report.map(
            |Received {
                 at,
                 report,
                 handicap,
             }| PeerReport {
                handicap: *handicap,
                standing: standing(report),
                at: *at,
                phase: match report.phase {
                    service::Phase::Stopped => Phase::Stopped,
                    service::Phase::Running => Phase::Running,
                    service::Phase::Stopping => Phase::Stopping,
                    _ => Phase::Starting,
                },
                trouble: report.trouble.clone(),
                failure: report.failure.clone(),
                has_failed: report.fitness.has_failed,
                has_address: report.route() == Some(placement::Route::Stray),
                gateway: reach(report.fitness.gateway),
                networks: networks(&report.networks),
            },
        ),
    }
}

pub(super) fn standing(report: &service::ServiceReport) -> Option<Standing> {
    Some(match report.offer.as_ref()?.standing? {
        offer::Standing::Clear => Standing::Clear,
        offer::Standing::Failed => Standing::Failed,
        offer::Standing::LackedPhonePort => Standing::LackedPhonePort,
        offer::Standing::FailsAgain => Standing::FailsAgain,
    })
}

pub(super) fn reach(reach: placement::Reach) -> Reach {
    match reach {
        placement::Reach::Steady => Reach::Steady,
        placement::Reach::Silent => Reach::Silent,
        placement::Reach::Lost => Reach::Lost,
        placement::Reach::Forbidden | placement::Reach::Unknown => Reach::Unknown,
    }
}

pub(super) fn networks(attachments: &placement::Attachments) -> Networks {
    let network = |own: &placement::Attachment| Network {
        lacks_link: own.link_fault.is_some(),
        gateway: reach(own.gateway),
    };
    let all = attachments.iter();
    all.map(|(name, own)| (name.clone(), network(own)))
        .collect()
}

pub(super) fn orders(orders: placement::Orders) -> Orders {
    let switch = |placement::Switch { version, is_on }| Switch { version, is_on };
    Orders {
        maintenance: switch(orders.maintenance),
        stopped: switch(orders.stopped),
    }
}

pub(super) fn planned(view: &ServiceView) -> Option<Move> {
    let planned = view.planned.as_ref()?;
    Some(Move {
        to: planned.to.clone(),
        epoch: planned.epoch,
        has_begun: view.begun,
    })
}

/// Reads this node's reservation for `replctl restart`.
pub(super) fn reservation(node: &Node) -> Option<Reservation> {
    let read_at_ms = millis(Moment::now().0);
    let restart =
        repl_cluster::restart::current(&node.run_dir).filter(|restart| restart.reserved)?;
    Some(Reservation {
        epoch: restart.epoch,
        until: Moment(Duration::from_millis(restart.reliable_until_ms(read_at_ms))),
    })
}
