//! Makes sure that no client or service uses the volumes of a rewind.

use std::time::Duration;

use repl_base::Failure;
use repl_cluster::admin::{AdminError, ExitCode, Status};
use repl_cluster::node::pacemaker;

use super::plan::{Part, Plan};
use super::site::Site;

/// How long a client that has just been detached may still appear in the status.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether the service has to be stopped first. Fails if the operator has to stop a client.
pub(super) fn needs_stop(site: &Site<'_>, report: &Status, plan: &Plan) -> Result<bool, Failure> {
    let is_wanted = report
        .service
        .as_ref()
        .is_some_and(|s| s.phase.is_some() && !s.stopped);
    let is_used = |part: &&Part| is_wanted && site.config.service_may_use(&part.name);
    let (used, others): (Vec<_>, Vec<_>) = plan.parts.iter().partition(is_used);
    require_detached(site, &others)?;
    // No service starts while its volume is locked, but it would start on a damaged one afterwards.
    let needs_stop = used
        .iter()
        .any(|part| part.former.is_none() || plan.leaves_damage());
    if needs_stop && site.config.service.is_none() {
        let text = "the service of [failover] may use the volumes: run replctl service stop, then \
                    this command, and then replctl service start";
        return Err(AdminError::new(ExitCode::InUse, text).into());
    }
    Ok(needs_stop)
}

pub(super) fn require_detached(site: &Site<'_>, parts: &[&Part]) -> Result<(), Failure> {
    let attached = |report: &Status| {
        let is_open = |name: &str| parts.iter().any(|p| p.name == name && p.former.is_none());
        let mut volumes = report.volumes.iter().filter(|v| v.nbd_clients > Some(0));
        volumes.find(|v| is_open(&v.name)).map(|v| v.name.clone())
    };
    let report = site.await_report(DETACH_TIMEOUT, |report| attached(report).is_none())?;
    let Some(volume) = attached(&report) else {
        return Ok(());
    };
    let mut leases = report.write_leases.iter();
    let lease = leases.find(|lease| lease.volume == volume && lease.connected == Some(true));
    let remedy = match lease.and_then(|lease| lease.owner.as_ref()) {
        _ if pacemaker::manages(site.node) => {
            "stop its group with crm resource stop GROUP, or pcs resource disable GROUP".to_owned()
        }
        Some(owner) => format!("on {owner}, unmount it and run replctl detach"),
        None => "unmount and detach it, or end its NBD clients".to_owned(),
    };
    let text = format!("{volume} is in use: {remedy}");
    Err(AdminError::new(ExitCode::InUse, text).into())
}
