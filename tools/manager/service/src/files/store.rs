//! A directory that only root can open, with an index and with contents under their checksums.
//!
//! Contents are durable before an index names them, and the index is replaced in one step. So a
//! power cut leaves all of the old state or all of the new one. Later versions must read the index.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use repl_base::system::anchor::{Anchor, Entry, path_of, unused_name};
use repl_base::system::paths::entries_in;
use repl_cluster::host::{bounded, durable};
use repl_cluster::manager::config::service::VolumeMount;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::body::{Body, Packed};
use super::state::{Place, State, Sum};

/// The directory in the root of a volume. It is immutable, because the service's account may own
/// that root, and could otherwise rename it.
pub const ON_VOLUME: &str = ".carried";
/// The store inside [`ON_VOLUME`].
const INNER: &str = "files";
pub(super) const INDEX: &str = "index.json";

/// An open store, which no other thread or process uses meanwhile.
pub struct Store(File);

fn is_private(dir: &Place) -> bool {
    dir.facts.is_dir()
        && dir.facts.uid() == nix::unistd::geteuid().as_raw()
        && dir.facts.mode() & 0o077 == 0
}

fn set_immutable(dir: &Place, is_on: bool) -> io::Result<()> {
    let dir = dir.reader()?;
    let mut flags = ioctl_getflags(&dir)?;
    if flags.contains(IFlags::IMMUTABLE) != is_on {
        flags.toggle(IFlags::IMMUTABLE);
        ioctl_setflags(&dir, flags)?;
    }
    Ok(())
}

/// Returns the volume's directory, unless another account has made the entry with that name.
fn genuine(point: &Path) -> Option<Place> {
    let found = Place::open(&Anchor::open(point).ok()?.real().join(ON_VOLUME));
    found.ok()?.filter(is_private)
}

/// Lets root rename or remove the carried files of the volume on `point`. Returns their directory.
pub fn unlock(point: &Path) -> PathBuf {
    // The caller's next step reports a flag that has stayed.
    let _ = genuine(point).map(|dir| set_immutable(&dir, false));
    point.join(ON_VOLUME)
}

impl Store {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        Self::lock(&Place::of(Anchor::create(dir, 0o700)?.reader()?)?)
    }

    fn lock(dir: &Place) -> io::Result<Self> {
        if !is_private(dir) {
            let dir = dir.path().read_link()?;
            return Err(io::Error::other(format!(
                "{dir:?} must belong to root, with mode 700"
            )));
        }
        let file = dir.reader()?;
        file.lock()?;
        Ok(Self(file))
    }

    /// Opens the store of these mounted volumes. The first one gets a new one.
    pub fn on_volume(mounts: &[VolumeMount]) -> io::Result<Self> {
        let mount = mounts.iter().find(|mount| genuine(&mount.point).is_some());
        let root = Anchor::open(&mount.unwrap_or(&mounts[0]).point)?;
        if root.facts().dev() == root.path().join("..").metadata()?.dev() {
            return Err(io::Error::other("the volume is not mounted"));
        }
        let point = root.real();
        let name = point.join(ON_VOLUME);
        if genuine(point).is_none() && name.symlink_metadata().is_ok() {
            fs::rename(
                Entry::of(&name)?,
                Entry::of(&unused_name(&name, ".set-aside"))?,
            )?;
        }
        Anchor::create(&name.join(INNER), 0o700)?;
        let replaced = || io::Error::other(format!("another account has replaced {name:?}"));
        let outer = genuine(point).ok_or_else(replaced)?;
        // A file system or a container may lack the flag. The files still cannot be read or forged.
        let _ = set_immutable(&outer, true);
        Self::lock(&outer.entry(INNER)?.ok_or_else(replaced)?)
    }

    fn path(&self, name: &str) -> PathBuf {
        path_of(&self.0).join(name)
    }

    pub(super) fn load<T: DeserializeOwned + Default>(&self) -> io::Result<T> {
        match bounded::read(self.path(INDEX)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
            bytes => serde_json::from_slice(&bytes?).map_err(|error| {
                let file = path_of(&self.0).read_link().unwrap_or_default().join(INDEX);
                io::Error::other(format!(
                    "{file:?} is damaged ({error}); remove it to begin anew"
                ))
            }),
        }
    }

    /// Replaces the index if it has changed, and then removes all contents but `used`.
    pub(super) fn save<'a>(
        &self,
        index: &impl Serialize,
        used: impl Iterator<Item = &'a Sum>,
    ) -> io::Result<()> {
        let bytes = serde_json::to_vec_pretty(index)?;
        if bounded::read(self.path(INDEX)).is_ok_and(|old| old == bytes) {
            return Ok(());
        }
        durable::write_under_lock(&self.path(INDEX), &bytes)?;
        let kept = BTreeSet::from_iter(used.map(|sum| sum.0.as_str()).chain([INDEX]));
        entries_in(path_of(&self.0))
            .filter(|entry| !kept.contains(&*entry.file_name().to_string_lossy()))
            .try_for_each(|entry| fs::remove_file(entry.path()))
    }

    pub(super) fn put(&self, packed: &Packed) -> io::Result<Sum> {
        let sum = packed.sum();
        let file = self.path(&sum.0);
        if !packed.is_saved_in(&file) {
            packed.save(|bytes| durable::write_under_lock(&file, bytes))?;
        }
        Ok(sum)
    }

    pub(super) fn get(&self, sum: &Sum) -> io::Result<Packed> {
        let is_name = sum.0.bytes().all(|byte| byte.is_ascii_hexdigit());
        let file = Place::open_in(&self.0, sum.0.as_ref())?.filter(|_| is_name);
        let packed = file.as_ref().map(Packed::load).transpose()?;
        let intact = packed.filter(|packed| packed.sum() == *sum);
        intact.ok_or_else(|| io::Error::other("its stored copy is damaged"))
    }

    pub(super) fn body(&self, state: &State) -> io::Result<Body> {
        Ok(Body::unpack(state.kind, self.get(&state.sum)?))
    }
}
