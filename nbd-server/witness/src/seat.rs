//! Keeps a copy of a host from taking the place of the running one (protocol X4).
//!
//! A host that was restored for a test, or built from a copied config and secret, has valid
//! certificates. Its votes and reports would mix with those of the real host. One process never has
//! two connections, so a new connection is a copy's if the old one still answers.

use std::time::{Duration, Instant};

use repl_cluster::admin::roster::ProcessTag;
use repl_cluster::admin::{Problem, faults};
use replicator::types::NodeId;
use replicator::view::{ConnectionState, Membership};

use super::cluster::Cluster;

/// The longest wait for the old connection's answer. The new one's handshake waits meanwhile.
const ANSWER_TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// How long the status mentions a refused copy. A running copy dials again much sooner.
const FINDING_DURATION: Duration = Duration::from_secs(30);

/// Fails if a node that counts is connected already, and answers there.
pub(super) async fn check_free(
    cluster: &Cluster,
    peer: NodeId,
    process: Option<ProcessTag>,
) -> Result<(), String> {
    // After a router has lost its state, the old connection stays silent. The wait below would
    // then cost the Primary its lease.
    if process.is_some() && process == cluster.seated.borrow()[usize::from(peer.0)] {
        return Ok(());
    }
    let mut peers = cluster.view().into_iter().flat_map(|view| view.peers);
    let counts = peers.any(|p| {
        p.node == peer
            && p.connection == ConnectionState::Connected
            && !matches!(p.membership, Membership::Unknown | Membership::Out)
    });
    let Some(mut reports) = cluster.request_report(peer).filter(|_| counts) else {
        return Ok(());
    };
    let lease = Duration::from_millis(cluster.enrolment.borrow().roster.lease_ms.into());
    // A closed connection ends the wait at once: its host answers the request with a reset.
    let answer = tokio::time::timeout(lease.min(ANSWER_TIMEOUT_MAX), reports.changed()).await;
    if !matches!(answer, Ok(Ok(()))) {
        return Ok(());
    }
    cluster.refused_copy.set(Some((peer, Instant::now())));
    let name = cluster.name_of(peer).unwrap_or_default();
    Err(format!(
        "another running {name} is connected to this witness: one of the two is a copy, such as a \
         test restore; switch the copy off, or block its way to the witness"
    ))
}

/// The finding about a copy that keeps dialling.
pub(super) fn finding(cluster: &Cluster) -> Option<Problem> {
    let (peer, at) = cluster.refused_copy.get()?;
    let host = cluster.name_of(peer)?;
    let witness = &cluster.enrolment.borrow().node;
    (at.elapsed() < FINDING_DURATION).then(|| faults::host_copied(witness, &host))
}
