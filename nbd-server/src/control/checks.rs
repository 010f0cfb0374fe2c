//! The periodic checks of this host: its devices, disks, files, addresses and programs.

mod devices;
mod disks;
mod files;
mod host;
mod protection;
mod stores;
mod undo;
mod unknown;

use std::rc::Rc;

use repl_cluster::config::NodeRole;

use crate::control::common::{Context, Probes};

/// Starts all checks. No client may have been served yet.
pub(super) fn start(cx: &Rc<Context>, probes: &Probes) {
    probes.with_pauses().follow(
        "devices",
        devices::PERIOD,
        devices::paths,
        devices::watcher(),
    );
    if cx.node().role == NodeRole::Data {
        protection::watch(probes);
        stores::watch(probes);
        super::runtime::spawn(undo::watch(Rc::clone(cx)));
    }
    files::watch(probes);
    super::runtime::spawn(disks::watch(Rc::clone(cx)));
    host::watch(probes);
}
