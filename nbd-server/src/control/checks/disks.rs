//! Reports a disk of this node that would fail the next write.

use std::rc::Rc;
use std::time::Duration;

use repl_cluster::admin::faults;
use repl_cluster::config::NodeRole;
use repl_cluster::host::disk_probe::{self, Fault, HANG_TIMEOUT};

use crate::control::common::Context;

pub(super) async fn watch(cx: Rc<Context>) {
    let paths = || {
        let node = cx.node();
        let mut paths = vec![node.data_dir.clone()];
        if node.role == NodeRole::Data {
            let volumes = cx.volumes().unwrap_or_default();
            let stores = volumes.iter().map(|(_, v)| node.store_of(&v.name));
            paths.extend(stores.chain([node.journal_path()]));
        }
        let timeout = Duration::from_millis(cx.config().policy.disk_timeout_ms.into());
        (paths, timeout.max(HANG_TIMEOUT))
    };
    let report = |fault: Option<Fault>| {
        let node = cx.node();
        let finding = |fault| match node.role {
            NodeRole::Data => faults::idle_disk(&node.name, &fault),
            NodeRole::Witness => faults::witness_disk(&node.name, &fault),
        };
        cx.findings.set("disks", Vec::from_iter(fault.map(finding)));
    };
    disk_probe::watch(&cx.worker, &cx.disk_probe, paths, report).await;
}
