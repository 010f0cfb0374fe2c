//! Each start, kill, restart, demotion and move has a reason from the rules that was true.

use replicator::view::Role;
use supervisor::{Action, Kind, Reason, UnitState};

use super::facts::{Fact, Facts, is_replaced};
use crate::service::host::Host;
use crate::service::host::instance::{Instance, Stage};
use crate::service::host::units::{SERVER, unit_named};
use crate::service::setup::host_named;
use crate::world::{Cluster, SECOND};

pub(super) fn check(c: &Cluster, host: &Host, all: &[Facts], action: &Action) {
    let (me, now) = (host.cx.me, c.now);
    let facts = &all[me];
    match (action, &host.instance) {
        (Action::Start(_), instance) => {
            let status_at = host
                .driver
                .as_ref()
                .and_then(|driver| driver.news.status_at());
            assert!(
                status_at.is_some_and(|at| facts.lease.held_since(at)),
                "A1: host {me} starts the service without a lease"
            );
            assert!(instance.is_none(), "A1: host {me} starts a second run");
            assert!(
                !host.repld.orders.stopped.is_on,
                "A1: host {me} starts against an order"
            );
        }
        (Action::Demote | Action::ReportExit(_), instance) => {
            let ends_term = *action != Action::Demote || c.nodes[me].view.role == Role::Primary;
            assert!(
                !(ends_term && host.is_audible(now)),
                "A6: host {me} is on the network at {action:?}"
            );
            assert!(
                instance
                    .as_ref()
                    .is_none_or(|instance| instance.device.has_failed()),
                "A6: host {me} still needs its device at {action:?}"
            );
        }
        (Action::MoveWhenIdle(to), _) => {
            assert!(
                gains_a_network(facts, &all[host_named(to)], 0, now),
                "A20: host {me} moves the service to a host that does not reach more"
            );
            // The calls are counted every 10 s.
            assert!(
                facts.idle.held_within(12 * SECOND, now),
                "A20: host {me} begins a move during a call"
            );
        }
        (Action::MoveTo(to), _)
            if host.cx.setup.network_move_wait_ns.is_some_and(|wait_ns| {
                gains_a_network(facts, &all[host_named(to)], wait_ns, now)
            }) => {}
        (Action::MoveTo(to), _) => {
            // The pings need some seconds to show a change.
            let is_worse = facts.no_network.held_since(facts.horizon);
            let is_better = !all[host_named(to)].no_carrier.has_lasted(8 * SECOND, now);
            assert!(
                is_worse && is_better,
                "A12: host {me} moves the service to a host that is no better"
            );
        }
        (Action::Stop { reason, .. } | Action::Discard(reason), Some(instance)) => {
            assert!(
                is_true(*reason, c, host, instance, facts),
                "A5: host {me} ends the service for the false reason {reason:?}"
            );
            let is_stale = matches!(reason, Reason::Superseded | Reason::DataLost);
            assert!(
                !is_stale || matches!(action, Action::Discard(_)),
                "A5: host {me} stops the service before its devices fail"
            );
        }
        (Action::Kill, Some(instance)) => assert!(
            instance.device.has_failed() || is_true(Reason::NotSilenced, c, host, instance, facts),
            "A5: host {me} kills the service before its devices fail"
        ),
        (Action::Restart(names), Some(instance)) => {
            assert!(
                host.has_address(now),
                "A11: host {me} restarts {names:?} without the address"
            );
            assert!(
                !host.repld.orders.maintenance.is_on,
                "A11: host {me} restarts {names:?} in maintenance"
            );
            for name in names {
                let is_suspect = !instance.knows_server && is_dead(host, instance, facts, SERVER);
                assert!(
                    is_suspect || is_dead(host, instance, facts, unit_named(name)),
                    "A9, A10: host {me} restarts {name}, which is not dead"
                );
            }
        }
        _ => {}
    }
}

/// Whether `to` has reached strictly more networks than `from` for `time_ns`. The pings need some
/// seconds to show a change.
fn gains_a_network(from: &Facts, to: &Facts, time_ns: u64, now: u64) -> bool {
    let lag_ns = 8 * SECOND;
    let mut pairs = from.lost.into_iter().zip(to.lost);
    let is_kept =
        |(old, new): (Fact, Fact)| old.held_within(lag_ns, now) || !new.has_lasted(lag_ns, now);
    pairs.clone().all(is_kept)
        && pairs
            .any(|(old, new)| old.has_lasted(time_ns + lag_ns, now) && !new.has_lasted(lag_ns, now))
}

fn is_dead(host: &Host, instance: &Instance, facts: &Facts, unit: usize) -> bool {
    // The end of a maintenance starts a stopped unit at once.
    let state = instance.units.all[unit];
    let was_stopped = state.state == UnitState::Stopped || state.since >= facts.horizon;
    facts.dead[unit].held_since(facts.horizon)
        || (was_stopped && host.repld.orders.maintenance.version > 0)
}

fn is_true(reason: Reason, c: &Cluster, host: &Host, instance: &Instance, facts: &Facts) -> bool {
    let (me, setup) = (host.cx.me, host.cx.setup);
    let has_doubt = facts.doubt.held_since(facts.horizon);
    match reason {
        Reason::Shutdown => host
            .driver
            .as_ref()
            .is_some_and(|driver| driver.shutdown_ns.is_some()),
        Reason::Move => host
            .repld
            .planned
            .as_ref()
            .is_some_and(|(planned, _)| planned.has_begun),
        Reason::Order => {
            host.repld.orders.stopped.is_on
                || (setup.kind == Kind::Unit && instance.stage == Stage::Failed)
        }
        Reason::Failed => {
            let mut needed =
                (0..facts.dead.len()).filter(|&unit| unit == SERVER || !setup.has_probe);
            instance.stage == Stage::Failed
                || instance.device.has_failed()
                || needed.any(|unit| is_dead(host, instance, facts, unit))
        }
        Reason::NoLease => has_doubt && (!setup.is_declared() || instance.is_stopping()),
        Reason::Superseded => {
            is_replaced(c, me, instance)
                || facts.other_term.held_since(instance.began + 1)
                || facts.fenced.held_since(instance.began)
        }
        Reason::DataLost => instance.device.has_failed(),
        Reason::NotSilenced => {
            facts.filter_fault.held_since(facts.horizon)
                && (has_doubt || instance.is_stopping() || !instance.device.is_connected(c))
        }
        Reason::Abandoned => instance.stage == Stage::Abandoned,
    }
}
