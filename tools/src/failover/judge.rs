//! Decides from a node's status whether the node should be promoted.

use std::cmp::Reverse;
use std::time::Duration;

use nbd_server::admin::{Connection, DiskState, Membership, PeerStatus, Role, Status};
use nbd_server::config::Config;

use super::Moment;

/// A node whose data thread has made no progress for this long is not promoted.
const SLOW_MS: u64 = 2_000;

/// A node's position with regard to promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// There is no recent status from `repld`.
    Silent,
    /// The node is Primary.
    Primary {
        /// The end of the node's lease.
        lease_until: Moment,
    },
    /// The node can be promoted: it is up to date, it reaches a majority, and the last lease has
    /// expired.
    Fit {
        /// The number of nodes that should be promoted in preference to this one.
        place: u32,
    },
    /// Like `Fit`, but the previous Primary's lease has not expired yet. The node already serves a
    /// service that is started early.
    Early {
        /// The number of nodes that should be promoted in preference to this one.
        place: u32,
    },
    /// The node is not Primary and should not be promoted now.
    Secondary,
}

/// Returns the node's standing according to `status`, which was requested at time `at`.
///
/// `former` is the previous Primary. It is ranked last, because the problem that ended its term may
/// persist.
pub(super) fn judge(
    status: &Status,
    config: &Config,
    at: Moment,
    former: Option<&str>,
) -> Standing {
    let left = status.lease_left_ms;
    if status.role == Role::Primary {
        // Counting from the time of the request is safe: the real lease can only end later.
        let left = Duration::from_millis(left.unwrap_or(0));
        return Standing::Primary {
            lease_until: at.after(left),
        };
    }
    let whole = !status.volumes.is_empty()
        && status
            .volumes
            .iter()
            .all(|v| v.disk_state == DiskState::UpToDate);
    let fit = whole
        // The first promotion of a resource is left to the operator.
        && status.epoch > 0
        && status.quorum == Some(true)
        && status.fenced == Some(false)
        && status.membership == Some(Membership::Member)
        && status.last_progress_ms.is_some_and(|ms| ms < SLOW_MS);
    let (over, early) = (left == Some(0), status.early.is_some());
    if !fit || !(over || early) {
        return Standing::Secondary;
    }
    // Candidates are ranked by log length, then by name.
    let own = order(status.seq.durable, &status.node, former);
    let comes_first = |peer: &&PeerStatus| {
        let could = is_eligible(peer) && is_data(config, &peer.name);
        could && order(peer.durable_seq, &peer.name, former) < own
    };
    let place = status.peers.iter().filter(comes_first).count();
    let place = u32::try_from(place).unwrap_or(u32::MAX);
    if over {
        Standing::Fit { place }
    } else {
        Standing::Early { place }
    }
}

/// Whether a peer is connected, and a majority would accept it as Primary.
pub(super) fn is_eligible(peer: &PeerStatus) -> bool {
    peer.connection == Connection::Connected
        && peer.fenced == Some(false)
        && peer.membership == Some(Membership::Member)
}

/// Returns a candidate's sort key. The candidate with the smallest key is promoted first.
fn order<'a>(
    durable: Option<u64>,
    name: &'a str,
    former: Option<&str>,
) -> (bool, Reverse<Option<u64>>, &'a str) {
    (former == Some(name), Reverse(durable), name)
}

fn is_data(config: &Config, name: &str) -> bool {
    let node = config.nodes.iter().find(|node| node.name == name);
    node.is_some_and(|node| node.role == nbd_server::config::NodeRole::Data)
}
