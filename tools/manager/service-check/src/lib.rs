//! The manager's rows in the table of observers. `repl-check` runs them, and has the disk's rows.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

mod call_loss;
mod repository;
mod services;
mod ties;
mod update;

use repl_check::Stage::{Cluster, Files, Paths, Platform, Start};
use repl_check::User::{Check, Init, Protect};
use repl_check::{Host, Observer, always, of_service, row};
use repl_cluster::admin::Code;
use repl_failover::is_set_up;
use repl_failover::watchers::{self, clients};
use repl_service::protocols::freeswitch::{fusionpbx, risks};
use repl_service::systems::roots;
use repl_service::{containers, listeners};

use ties::{bundles, databases, firewall, licences};

/// Whether the service runs on this host's files, or is about to.
fn has_data(host: &Host<'_>) -> bool {
    (host.plan).map_or_else(|| is_set_up(host.node), |plan| plan.has_data)
}

/// The columns are the stage, the subject, the users, the condition and the observer.
#[rustfmt::skip]
pub fn rows() -> Vec<Observer> {
    let (checks, all) = (&[Check, Init], &[Check, Init, Protect]);
    let has_service = |h: &Host<'_>| h.service().is_some();
    let is_loaded = |h: &Host<'_>| !h.has(Code::NoRestart) && !h.has(Code::OtherSettings);
    let fusionpbx = of_service(|_, s| fusionpbx::problems(s, &Vec::from_iter(roots(s))));
    let firewall = of_service(|h, s| {
        firewall::problem(h.config, h.plan.map_or(&[], |plan| plan.spares), s)
    });
    vec![
        row(Start, "config", &[Check], is_loaded, services::not_reloaded),
        row(Files, "backup", checks, always, services::backup_method),
        row(Platform, "client", checks, has_service, services::fuse),
        row(Platform, "service", checks, always, of_service(|_, s| services::fitness(s))),
        row(Platform, "audit", checks, always, of_service(services::audit)),
        row(Platform, "service", checks, always, of_service(|_, s| listeners::problems(s))),
        row(Platform, "files", checks, has_data, of_service(services::not_carried)),
        row(Platform, "service", &[Protect], always, of_service(|_, s| watchers::problems(s))),
        row(Platform, "service", &[Protect], has_data, of_service(|_, s| services::transports(s))),
        row(Platform, "service", all, always, of_service(|_, s| licences::problems(s))),
        row(Platform, "service", all, always, of_service(|_, s| bundles::problems(s))),
        row(Platform, "service", all, always, of_service(|_, s| databases::problems(s))),
        row(Platform, "service", all, always, of_service(|_, s| ties::sleeps(s))),
        row(Platform, "service", all, always, of_service(|_, s| clients::problems(s))),
        row(Platform, "service", all, has_data, firewall),
        row(Platform, "service", all, has_data, fusionpbx),
        row(Platform, "service", &[Check], always, of_service(|h, s| risks::problems(s, has_data(h)))),
        row(Platform, "service", all, has_data, of_service(|_, s| containers::skipped_hooks(s))),
        row(Platform, "service", &[Protect], has_data, of_service(|_, s| ties::limits(s))),
        row(Platform, "calls", checks, always, of_service(services::calls)),
        row(Platform, "policy", checks, has_service, |h| call_loss::check(h.config)),
        row(Platform, "hosts", checks, has_service, services::settings),
        row(Platform, "undo", checks, has_service, services::no_undo),
        row(Platform, "backup", checks, has_service, services::no_backup),
        row(Platform, "notify", checks, has_service, services::no_alerts),
        row(Paths, "backup", &[Check], always, repository::check),
        // The steps after an update, in the order in which to take them.
        row(Cluster, "update", &[Check], always, update::of_programs),
        row(Cluster, "update", &[Check], always, |h| update::target::step(h.config)),
        row(Cluster, "update", &[Check], always, |h| update::corosync::step(h.config, h.node)),
        row(Cluster, "update", &[Check], always, update::of_hiding),
    ]
}
