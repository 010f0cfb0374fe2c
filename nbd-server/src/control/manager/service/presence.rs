//! Reports a `replctl auto-failover` that is configured, and sends no reports.

use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use repl_cluster::admin::{Role, faults};
use repl_cluster::config::NodeRole;
use repl_cluster::host::alarms::alarm;
use repl_cluster::host::ticks;
use repl_cluster::node::pacemaker;

use super::{SOURCE, State, lock, severity};
use crate::control::common::Context;

/// How often an absence is checked.
pub(super) const ABSENT_PERIOD: Duration = Duration::from_secs(1);
/// The pause between two looks while reports arrive.
const RENEWAL_PERIOD: Duration = Duration::from_secs(2);
/// The pause between two looks at a node that needs no `auto-failover`.
const UNEXPECTED_PERIOD: Duration = Duration::from_secs(60);

pub(super) async fn watch(cx: Rc<Context>, state: Arc<Mutex<State>>) {
    let mut changed = cx.changes.subscribe();
    let (mut absent_since, mut turn) = (None, cx.looks.join());
    let expiry = || lock(&state).report.as_ref().map(|(expires, _)| *expires);
    while !cx.is_stopping() {
        let (config, node, view) = (cx.config(), cx.node(), cx.snapshot().view);
        let is_expected =
            config.failover.is_some() && node.role == NodeRole::Data && view.epoch.0 > 0;
        let is_excused = is_expected && expiry().is_none() && has_pacemaker(&cx).await;
        let now = Instant::now();
        let valid_for = expiry().and_then(|at| at.checked_duration_since(now));
        let is_absent = is_expected && !is_excused && valid_for.is_none();
        absent_since = is_absent.then(|| absent_since.unwrap_or(now));
        let finding = absent_since.map(|since| {
            let is_primary = view.role == Role::Primary;
            let serves = is_primary && config.service.is_some();
            let severity = severity(expiry().is_some(), serves, now - since);
            faults::no_auto_failover(severity, &node.resource, &node.name, is_primary)
        });
        cx.findings.set(SOURCE, Vec::from_iter(finding));
        if config.failover.is_none() && valid_for.is_none() {
            // The findings of the last report would outlast a revert. Clearing cannot fail.
            let _ = cx.findings.set_of_program(SOURCE.to_owned(), &[], None);
        }
        if is_absent || is_excused {
            turn.pause(tokio::time::sleep(ABSENT_PERIOD)).await;
        } else {
            let limit = valid_for.unwrap_or(UNEXPECTED_PERIOD);
            // A look at a tick is cheaper than a wake-up at the end of a report that is renewed by then.
            let at = ticks::next(valid_for.map_or(limit, |_| RENEWAL_PERIOD)).min(now + limit);
            let due = async {
                tokio::select! {
                    _ = changed.changed() => {}
                    () = alarm(at) => {}
                }
            };
            turn.pause(due).await;
        }
    }
}

async fn has_pacemaker(cx: &Context) -> bool {
    let node = cx.node();
    let asked = cx.worker.run(move || pacemaker::manages(&node)).await;
    asked.unwrap_or(false)
}
