//! Keeps the shares inside the service's directories in their places, while the volumes are mounted
//! or unmounted below them.

use std::io;
use std::path::Path;
use std::time::Duration;

use nix::sys::statfs::statfs;
use repl_base::system::anchor::Anchor;
use repl_base::system::mounts::{self, Mounted, Unplaced};
use repl_base::system::paths::entries_in;
use repl_base::system::step;
use repl_cluster::host::mount_table::Mount;
use repl_service::record::Record;
use repl_service::{say, shares, warn};

/// The longest that one step for a share delays a start or stop. Its server may be down.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A copy of each share. The shares return to their places when this value is dropped.
pub(super) struct InnerMounts(Vec<Share>);

struct Share {
    mount: Mount,
    copy: Unplaced,
    /// Whether an original that the volume hides may have lost the mounts inside it. An unmount
    /// that has timed out can still take effect.
    may_be_empty: bool,
}

impl InnerMounts {
    /// Leaves out a share whose server does not answer. The units would wait for it.
    pub(super) fn before_start(record: &Record) -> Self {
        let mut shares = Self::copy(record);
        let ask = |mount: &Mount| Ok(statfs(&Mounted::find(mount)?.path()).is_ok());
        shares.0.retain(|own| in_time(&own.mount, ask).is_some());
        shares
    }

    /// Also unmounts the originals, which would keep a volume busy.
    pub(super) fn before_stop(record: &Record) -> Self {
        let (mut shares, table) = (Self::copy(record), mounts::table());
        // A sandbox, such as that of `repld`, keeps the volume until the inner mounts are gone there.
        for share in &mut shares.0 {
            share.may_be_empty = shares::has_own_mounts(&table, &share.mount, &record.declared)
                && share.copy.make_private().is_ok();
            if share.may_be_empty {
                in_time(&share.mount, |m| Mounted::find(m)?.detach_with_copies());
            }
        }
        let is_on_volume = |mount: &Mount, table: &[Mount]| {
            let parent = table.iter().find(|parent| parent.id == mount.parent);
            table.iter().any(|other| other.id == mount.id)
                && parent.is_some_and(|parent| is_volume(record, parent))
        };
        // The kernel repeats each share below the volume's mount point, and may unmount both at once.
        for mount in mounts::table() {
            let is_copied = |own: &Share| own.mount.device == mount.device;
            if shares.0.iter().any(is_copied) && is_on_volume(&mount, &mounts::table()) {
                in_time(&mount, |mount| Mounted::find(mount)?.detach());
            }
        }
        shares
    }

    fn copy(record: &Record) -> Self {
        let (table, service) = (mounts::table(), &record.declared);
        let mut found = shares::inside(&table, service);
        found.retain(|mount| {
            shares::stays(mount, service)
                && mounts::holding(&table, &mount.point) == Some(mount)
                && !is_volume(record, mount)
        });
        let copy = |mount: &Mount| {
            Some(Share {
                mount: mount.clone(),
                copy: in_time(mount, |m| Mounted::find(m)?.copy())?,
                may_be_empty: false,
            })
        };
        Self(found.into_iter().filter_map(copy).collect())
    }
}

impl Drop for InnerMounts {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Share::put_back);
    }
}

impl Share {
    fn put_back(self) {
        let (mount, table) = (&self.mount, mounts::table());
        let is_same = |top: &&Mount| {
            (&top.point, &top.device, &top.root) == (&mount.point, &mount.device, &mount.root)
        };
        if let Some(original) = mounts::holding(&table, &mount.point).filter(is_same) {
            if !self.may_be_empty {
                return;
            }
            in_time(original, |original| Mounted::find(original)?.detach());
        }
        in_time(mount, |mount| place(self.copy, &mount.point));
    }
}

fn is_volume(record: &Record, mount: &Mount) -> bool {
    record.points.iter().any(|own| own.device == mount.source)
}

fn place(copy: Unplaced, point: &Path) -> io::Result<()> {
    let below = match copy.is_dir() {
        true => Anchor::claim(point, 0o755, &warn)?,
        false => Anchor::open(point)?,
    };
    if entries_in(below.path()).next().is_some() {
        say(&format!(
            "warning: the mount on {point:?} covers other files"
        ));
    }
    copy.place(&below)
}

/// Runs one step on a thread, and logs its failure. The audit reports a share that stays hidden.
fn in_time<T: Send + 'static>(
    mount: &Mount,
    work: impl FnOnce(&Mount) -> io::Result<T> + Send + 'static,
) -> Option<T> {
    let (own, point) = (mount.clone(), &mount.point);
    let warn = |why: &_| {
        say(&format!(
            "warning: cannot keep the mount on {point:?}: {why}"
        ))
    };
    let result = step::call(TIMEOUT, &|| false, move || work(&own));
    result.inspect_err(warn).ok()
}
