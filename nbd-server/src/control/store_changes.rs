//! Starts `replicator-hide@.service` when this node's stores change.
//!
//! That service hides the stores from udev. The daemon's sandbox cannot write udev's rules, so the
//! daemon only creates the file for which `replicator-hide@.path` waits.

use std::rc::Rc;
use std::time::Duration;

use repl_cluster::host::ticks::tick;
use repl_cluster::node::unit_files::unit_file;

use crate::control::common::Context;

/// How often to poll for changes that send no notification.
const TICK: Duration = Duration::from_secs(5);

/// Creates the file at the start, after a change of the volumes, and when a replaced store is
/// accepted.
pub(super) async fn run(cx: Rc<Context>) {
    let Some(flag) = unit_file(&cx.config().file, "stores-changed") else {
        return;
    };
    let (mut changed, mut announced) = (cx.changes.subscribe(), None);
    while !cx.is_stopping() {
        let has_foreign = cx.snapshot().view.strange_stores;
        let stores = cx.volumes().map(|volumes| (volumes, has_foreign));
        // Without the unit the directory may be missing, so an error is not logged. `replctl check`
        // reports a store that is not hidden.
        if stores != announced && std::fs::File::create(&flag).is_ok() {
            announced = stores;
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = tick(TICK) => {}
        }
    }
}
