//! Judges two voters, whose failover needs a power fence, and whose planned stop a handed vote.

use super::cluster_view::ClusterView;
use crate::admin::facts::pacemaker::{Kind, Obstacle};
use crate::admin::partner::{Partner, REMEDIES};
use crate::admin::{Advice, Connection, PeerStatus, Role, repairs};
use crate::host::shell::quoted;

/// Whether one of two voters hands over its vote when it stops cleanly (F4).
pub(super) fn hands_over(cluster: &ClusterView<'_>) -> bool {
    cluster.has_pacemaker() == Some(true) || cluster.config.fence_peer.is_some()
}

/// Returns Pacemaker's name for `host`, if its partner continues after its power fence (F5).
fn power_fence<'a>(cluster: &'a ClusterView<'_>, host: &str) -> Option<&'a str> {
    Some(cluster.pacemaker.view()?.power_fences.get(host)?)
}

pub(super) fn has_power_fence(cluster: &ClusterView<'_>, host: &str) -> bool {
    power_fence(cluster, host).is_some()
}

/// Says what would make two hosts fail over. Empty if they may have a power fence already.
pub(super) fn remedy(cluster: &ClusterView<'_>) -> &'static str {
    match cluster.pacemaker.view() {
        None if cluster.has_pacemaker() == Some(true) => "",
        // That obstacle has its own step.
        Some(view) if view.has(Kind::NoFence) => "",
        _ => REMEDIES,
    }
}

/// Whether `node` would serve if it had its partner's vote, unless its report says otherwise.
pub(super) fn can_succeed(cluster: &ClusterView<'_>, node: &str) -> bool {
    let partner = cluster.report(node).and_then(Partner::of);
    partner.is_none_or(|partner| partner.is_replaceable)
}

/// Says why the only reachable one of two voters must wait for the other one, if it must.
pub(super) fn wait_for_partner(cluster: &ClusterView<'_>) -> Option<String> {
    cluster.reports().find_map(|report| {
        let (partner, name) = (Partner::of(report)?, &report.node);
        let other = &partner.name;
        (!partner.is_replaceable && cluster.is_away(other)).then(|| {
            format!(
                "{other} is {} and may have newer data, so {name} stays down until it is back",
                cluster.absence(other)
            )
        })
    })
}

/// Returns the step for a node that waits for the power fence of its partner.
pub(super) fn await_fence(cluster: &ClusterView<'_>) -> Option<Advice> {
    cluster.reports().find_map(|report| {
        let partner = Partner::of(report).filter(|partner| partner.is_replaceable)?;
        let target = quoted(power_fence(cluster, &partner.name)?);
        // While both answer, a Secondary's missing quorum is the Primary's business.
        let waits = report.role == Role::Primary || cluster.is_away(&partner.name);
        // A `disconnect` on this host prevents the request, and so does Pacemaker's maintenance.
        let is_apart = |peer: &PeerStatus| peer.connection == Connection::StandAlone;
        let is_order = |found: &Obstacle| found.kind == Kind::Order;
        let is_held = report.peers.iter().any(is_apart)
            || cluster.pacemaker.view()?.obstacles.iter().any(is_order);
        let text = format!(
            "wait for Pacemaker's fence of {}; if that lasts, see why it fails",
            partner.name
        );
        let command = format!("stonith_admin --history {target} --verbose");
        (waits && !is_held).then(|| Advice::run(&report.node, text, command))
    })
}

/// Returns the step that confirms to `host` that `partner` is off. Pacemaker has to learn that too,
/// if it waits for a power fence. It then promotes by itself.
pub(super) fn confirmation(
    cluster: &ClusterView<'_>,
    host: &str,
    partner: &str,
    is_primary: bool,
) -> Advice {
    let Some(target) = power_fence(cluster, partner) else {
        return repairs::confirm_stopped(cluster.config, host, partner, is_primary);
    };
    let mut step = repairs::confirm_stopped(cluster.config, host, partner, true);
    if let Some(command) = &mut step.command {
        *command += &format!(" && stonith_admin --confirm {}", quoted(target));
    }
    step
}
