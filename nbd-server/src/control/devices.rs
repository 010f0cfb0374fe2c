//! Reports mounted devices that have lost their connection to this `repld`.

use std::time::Duration;

use super::findings::Subject;
use crate::admin::Finding;
use crate::attached::{UsedDevice, now_ms, used_devices};

/// How often the devices are checked.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// Returns the periodic check. No client may have been served before this is called.
pub(super) fn watcher() -> impl FnMut(&Subject) -> Vec<Finding> + Send {
    let started_ms = now_ms();
    let mut before: Option<Vec<UsedDevice>> = None;
    move |subject| {
        let (node, status) = (&subject.node, &subject.status);
        let used = used_devices(node);
        // The status is older than this list, so it may not count a device that is new.
        let is_known = |device: &&UsedDevice| before.as_ref().is_none_or(|b| b.contains(device));
        let known = used.iter().filter(is_known);
        let dead = known.filter(|device| device.is_dead(status, started_ms));
        let findings = dead.map(|device| device.finding(&subject.config, node, Some(status)));
        let findings = findings.collect();
        before = Some(used);
        findings
    }
}
