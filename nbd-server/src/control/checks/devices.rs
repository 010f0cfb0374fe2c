//! Reports the devices of this host that have lost their connection, or their holder.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use repl_cluster::admin::Problem;
use repl_cluster::host::clock::now_ms;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::node::attached::waiting::held_devices;
use repl_cluster::node::attached::{UsedDevice, watch_records, watched_devices};

use crate::control::common::{Subject, on_mounts, or_last};

/// How often the devices are checked.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// How long a device may wait, or lack a holder, before it is reported. A failover and a restart of
/// the holder take less.
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) fn paths(_: &Subject, watch: &PathWatch) {
    watch_records(watch);
}

/// Returns the periodic check. No client may have been served before this is called.
pub(super) fn watcher() -> impl FnMut(&Subject) -> Vec<Problem> + Send {
    let started_ms = now_ms();
    let mut before: Option<Vec<UsedDevice>> = None;
    let mut faulty_since = BTreeMap::new();
    or_last(on_mounts, move |subject| {
        let (node, status) = (&subject.node, &subject.status);
        let used = watched_devices(node)?;
        // The status is older than this list, so it may not count a device that is new. And a
        // regular disconnection closes the socket a moment before the device is gone.
        let is_known = |device: &&UsedDevice| before.as_ref().is_none_or(|b| b.contains(device));
        let known = used.iter().filter(is_known);
        let dead = known.filter(|device| device.is_dead(status, started_ms));
        let findings = dead.map(|device| device.finding(&subject.config, node, Some(status)));
        let mut findings: Vec<_> = findings.collect();
        findings.extend(waiting(subject, &mut faulty_since));
        before = Some(used);
        Ok(findings)
    })
}

/// Returns the findings of the devices that have had a fault for [`PATIENCE`].
fn waiting(subject: &Subject, faulty_since: &mut BTreeMap<PathBuf, Instant>) -> Vec<Problem> {
    let (before, now) = (std::mem::take(faulty_since), Instant::now());
    let mut findings = Vec::new();
    for device in held_devices(&subject.node) {
        let Some(fault) = device.fault(&subject.status) else {
            continue;
        };
        let since = before.get(&device.path).copied().unwrap_or(now);
        if now >= since + PATIENCE {
            findings.push(device.finding(fault, &subject.config, &subject.node));
        }
        faulty_since.insert(device.path, since);
    }
    findings
}
