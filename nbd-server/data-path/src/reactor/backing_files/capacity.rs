//! Checks the free space before volumes grow, and releases the space if the change is abandoned.

use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use replicator::io::DiskError;
use replicator::meta::volumes::Volumes;
use replicator::store::sums::{self, STRIPE_BYTES};
use replicator::types::VolumeId;

use super::{BackingFiles, Store, is_file, require_blank, truncate};
use crate::host::{mounts, space};
use crate::reactor::thin::{self, Storage};

/// New checksums must leave as much space free as they take, up to this much: the stores, the
/// metadata and a resync need the same file system.
const SPARE_BYTES_MAX: u64 = 1 << 30;

fn sums_bytes(sizes: impl Iterator<Item = u64>) -> u64 {
    sums::used(sizes).map(|(_, bytes)| bytes).sum()
}

/// Says why the checksum file at `path` cannot grow from volumes of the `old` sizes to the `new` ones.
pub fn checksum_shortage(
    path: &Path,
    old: impl Iterator<Item = u64>,
    new: impl Iterator<Item = u64>,
) -> Option<String> {
    // Some file systems reserve nothing, so the present volumes count as reserved.
    let reserved = space::allocated_bytes(path).max(sums_bytes(old));
    let needed = sums_bytes(new).saturating_sub(reserved);
    let (_, free) = space::file_system(path)?;
    let spare = needed.min(SPARE_BYTES_MAX);
    (free < needed + spare).then(|| {
        format!(
            "{}: the checksums of the larger volumes need {} more and a reserve of {}, but only {} \
             are free; check the size for a typo, or free some space",
            path.display(),
            space::rounded(needed),
            space::rounded(spare),
            space::rounded(free),
        )
    })
}

impl BackingFiles {
    /// Refuses volumes whose checksums would fill the disk. Runs before any file is changed.
    pub(super) fn check_space(&self, own: &Volumes, volumes: &Volumes) -> Result<(), DiskError> {
        let path = self.sums.as_ref();
        let shortage = path.and_then(|path| checksum_shortage(path, own.sizes(), volumes.sizes()));
        shortage.map_or(Ok(()), |text| {
            tracing::error!("{text}");
            Err(DiskError::Os(Errno::ENOSPC as i32))
        })
    }

    /// Refuses volumes whose zeroes would fill a thin pool. Runs before any file is changed.
    pub(super) fn check_pools(&self, own: &Volumes, volumes: &Volumes) -> Result<(), DiskError> {
        let refuse = |text: String| {
            tracing::error!("{text}");
            DiskError::Os(Errno::ENOSPC as i32)
        };
        let mut demands = Vec::new();
        for (id, volume) in volumes.iter() {
            let old = own.get(id).filter(|old| old.name == volume.name);
            let old_bytes = old.map_or(0, |old| old.bytes);
            let store = old.and_then(|_| self.stores.get(usize::from(id.0))?.as_ref());
            let path = match store {
                _ if old_bytes >= volume.bytes => None,
                Some(store) => Some(store.path.clone()),
                None => (self.finder)(&volume.name).map(|(path, _)| path),
            };
            let Some(path) = path else { continue };
            let zeroes = Storage::below(&path).zeroing(&path, volume.bytes, old_bytes);
            demands.extend(zeroes.map_err(refuse)?);
        }
        let shortage = thin::shortages(&demands).pop();
        shortage.map_or(Ok(()), |shortage| Err(refuse(shortage.refusal())))
    }

    /// Logs the file systems and thin pools that cannot hold their stores once these are full.
    pub(super) fn warn_of_sparse_stores(&self) {
        let stores = self.stores.iter().flatten();
        for shortage in space::shortages(stores.clone().map(|s| (s.path.clone(), s.bytes))) {
            tracing::warn!("{}", shortage.warning());
        }
        let demands = stores.flat_map(|Store { path, bytes, .. }| {
            Storage::below(path).filling(path, *bytes, space::allocated_bytes(path))
        });
        for shortage in thin::shortages(&Vec::from_iter(demands)) {
            tracing::warn!("{}", shortage.warning());
        }
    }

    /// Undoes `make_room` for a change that did not happen. `created` lists the files that
    /// `make_room` created; no other file is removed. A failure costs only space, and is logged.
    pub(super) fn release_room(&mut self, own: &Volumes, created: &mut Vec<PathBuf>) {
        let warn = |path: &Path, error: &dyn std::fmt::Display| {
            tracing::warn!("{}: cannot release unused space: {error}", path.display());
        };
        let truncate_file = |path: &Path, bytes| {
            if is_file(path)
                && let Err(error) = truncate(path, bytes)
            {
                warn(path, &error);
            }
        };
        for (id, slot) in (0..).map(VolumeId).zip(&mut self.stores) {
            let Some(store) = slot else { continue };
            if let Some(volume) = own.get(id).filter(|v| v.name == store.name) {
                if store.bytes > volume.bytes {
                    truncate_file(&store.path, volume.bytes);
                    store.bytes = volume.bytes;
                }
                // The file was created for a change that did happen.
                created.retain(|path| *path != store.path);
            } else {
                *slot = None;
            }
        }
        for path in created.drain(..) {
            if is_file(&path)
                && require_blank(&path).is_ok()
                && let Err(error) = std::fs::remove_file(mounts::real(&path))
            {
                warn(&path, &error);
            }
        }
        if let Some(stage) = &self.stage {
            truncate_file(stage, own.sizes().sum());
        }
        if let Some(path) = &self.sums {
            truncate_file(path, sums::file_bytes(own.sizes()));
            if let Err(error) = punch_unused(path, own.sizes()) {
                warn(path, &error);
            }
        }
    }

    /// Frees checksum space that no volume uses: `repld` may have ended during a change of the
    /// volumes. Call it at the start, unless a resync is under way.
    pub fn free_unused_sums(&self) {
        let Some(path) = &self.sums else { return };
        // A changed file makes the next start read all checksums, so a small excess stays.
        let used = sums_bytes(self.sizes());
        if space::allocated_bytes(path) > used + used / 16 + 16 * STRIPE_BYTES
            && let Err(error) = punch_unused(path, self.sizes())
        {
            tracing::warn!("{}: cannot release unused space: {error}", path.display());
        }
    }
}

/// Frees every part of the checksum file that volumes of these sizes do not use.
fn punch_unused(path: &Path, sizes: impl Iterator<Item = u64>) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let mut used: Vec<_> = sums::used(sizes).collect();
    used.sort_unstable();
    used.push((file.metadata()?.len(), 0));
    let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let number = |n: u64| i64::try_from(n).map_err(|_| Errno::EFBIG);
    let mut from = 0;
    for (offset, bytes) in used {
        if offset > from {
            fallocate(&file, hole, number(from)?, number(offset - from)?)?;
        }
        from = offset + bytes;
    }
    file.sync_all()
}
