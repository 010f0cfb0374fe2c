//! Decides whether the data that a service has cached is still current (A4, A5).

use std::time::Duration;

use crate::{Claim, NodeView, Observation, ObservedService};

/// How long a device may take to reconnect to a Primary that has a lease.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a status may lag behind a device that has just been attached.
const STATUS_LAG: Duration = Duration::from_secs(1);

/// Whether any node shows that `me`, which was Primary in `epoch`, is fenced or has been replaced.
/// A node in an older epoch may show a fence that was lifted since.
pub(crate) fn is_superseded(seen: &Observation, me: &str, epoch: u64) -> bool {
    let own = seen.node.iter().map(|n| (n.epoch, &n.primary, n.is_fenced));
    let others = seen
        .sightings
        .iter()
        .map(|s| (s.epoch, &s.primary, s.is_fenced));
    own.chain(others).any(|(known, primary, is_fenced)| {
        let is_replaced = known > epoch && primary.as_ref().is_some_and(|name| name != me);
        (is_replaced && !planted!(OtherTermIgnored)) || (is_fenced && known >= epoch)
    })
}

/// Whether this Primary has accepted the original claim of each device (W3). Without write leases,
/// only an unbroken term shows that nobody else has written.
pub(crate) fn are_accepted(service: &ObservedService, node: &NodeView) -> bool {
    service.claims.iter().all(|claim| match claim.number {
        _ if planted!(ClaimsUnchecked) => true,
        Some(number) => node.write_leases.iter().any(|lease| {
            lease.volume == claim.volume && lease.number == number && lease.is_connected
        }),
        None => service.start_epoch.is_none_or(|epoch| epoch == node.epoch),
    })
}

/// Whether all devices survive the end of a term.
pub(crate) fn can_reconnect(service: &ObservedService) -> bool {
    let reconnects = |claim: &Claim| claim.reconnects && claim.number.is_some();
    service.claims.iter().all(reconnects)
}

/// Returns how long a Primary with a lease waits for the claims.
pub(crate) fn patience(service: &ObservedService) -> Duration {
    if can_reconnect(service) {
        RECONNECT_TIMEOUT
    } else {
        STATUS_LAG
    }
}
