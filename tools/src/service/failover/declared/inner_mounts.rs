//! Keeps the shares inside the service's directories in their places, while the volumes are mounted
//! or unmounted below them.

use std::io;
use std::sync::mpsc::channel;
use std::time::Duration;

use nbd_server::internal::host::mount_table::Mount;

use super::record::Record;
use crate::service::failover::say;
use crate::service::shares;
use crate::system::anchor::Anchor;
use crate::system::mounts::{self, Mounted, Unplaced};
use crate::system::step;

/// The longest that one step for a share delays a start or stop. Its server may be down.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A copy of each share. The shares return to their places when this value is dropped.
pub(super) struct InnerMounts(Vec<(Mount, Unplaced)>);

impl InnerMounts {
    pub(super) fn copy(record: &Record) -> Self {
        let (table, service) = (mounts::table(), &record.declared);
        let mut found = shares::inside(&table, service);
        found.retain(|mount| {
            shares::stays(mount, service)
                && mounts::holding(&table, &mount.point) == Some(mount)
                && record.points.iter().all(|own| own.device != mount.source)
        });
        let copy = |mount: &Mount| Some((mount.clone(), in_time(mount, |m| find(m)?.copy())?));
        Self(found.into_iter().filter_map(copy).collect())
    }

    /// Unmounts the originals that would keep a volume busy.
    pub(super) fn leave_volumes(&self, record: &Record) {
        let mut volumes = mounts::table();
        volumes.retain(|mount| record.points.iter().any(|own| own.device == mount.source));
        for (mount, _) in &self.0 {
            if volumes.iter().any(|volume| volume.id == mount.parent) {
                in_time(mount, |mount| find(mount)?.detach());
            }
        }
    }
}

impl Drop for InnerMounts {
    fn drop(&mut self) {
        for (mount, copy) in self.0.drain(..) {
            let is_same = |top: &Mount| {
                (&top.point, &top.device, &top.root) == (&mount.point, &mount.device, &mount.root)
            };
            if !mounts::holding(&mounts::table(), &mount.point).is_some_and(is_same) {
                in_time(&mount, |mount| {
                    copy.place(&Anchor::claim(&mount.point, 0o755, &say)?)
                });
            }
        }
    }
}

fn find(mount: &Mount) -> io::Result<Mounted> {
    Mounted::find(mount).ok_or_else(|| io::Error::other("it cannot be opened"))
}

/// Runs one step on a thread, and logs its failure. The audit reports a share that stays hidden.
fn in_time<T: Send + 'static>(
    mount: &Mount,
    work: impl FnOnce(&Mount) -> io::Result<T> + Send + 'static,
) -> Option<T> {
    let ((sender, result), own) = (channel(), mount.clone());
    let _ = step::spawn("share", move || drop(sender.send(work(&own))));
    let late = |_| Err(io::ErrorKind::TimedOut.into());
    let point = &mount.point;
    let warn = |why: &_| {
        say(&format!(
            "warning: cannot keep the mount on {point:?}: {why}"
        ))
    };
    let result = result.recv_timeout(TIMEOUT).unwrap_or_else(late);
    result.inspect_err(warn).ok()
}
