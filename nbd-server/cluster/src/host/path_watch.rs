//! Waits for changes of files, directories and mounts.
//!
//! A change is only a reason to look again. The kernel does not report every change, so each user
//! also looks at a slow interval. A replaced directory loses its watch: add the paths again before
//! each look.

use crate::host::threads::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags as Flags, InitFlags, Inotify, WatchDescriptor};

/// A host that has run out of inotify watches assumes a change at this interval.
const BLIND_PERIOD: Duration = Duration::from_secs(1);
const LISTING: Flags = Flags::IN_CREATE
    .union(Flags::IN_DELETE)
    .union(Flags::IN_MOVE)
    .union(Flags::IN_MOVE_SELF);
/// `IN_MODIFY` is left out, because every write to a store would report it.
const CHANGES: Flags = LISTING.union(Flags::IN_CLOSE_WRITE).union(Flags::IN_ATTRIB);

/// The entries of a directory that matter. `None` stands for all.
type Names = BTreeSet<Option<OsString>>;

/// A set of watched paths. One thread may add paths while another waits. Adding a path blocks if its
/// mount hangs.
#[derive(Debug)]
pub struct PathWatch {
    inotify: Option<Inotify>,
    names: Mutex<BTreeMap<WatchDescriptor, Names>>,
    mounts: Option<File>,
    is_blind: AtomicBool,
}

impl Default for PathWatch {
    fn default() -> Self {
        let inotify = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK).ok();
        Self {
            is_blind: inotify.is_none().into(),
            inotify,
            names: Mutex::default(),
            mounts: None,
        }
    }
}

impl PathWatch {
    /// Returns a watch that also reports each change of the mount table.
    #[must_use]
    pub fn with_mounts() -> Self {
        Self {
            mounts: Self::of_mounts().mounts,
            ..Self::default()
        }
    }

    /// Returns a watch for the mount table alone.
    pub(crate) fn of_mounts() -> Self {
        Self {
            inotify: None,
            names: Mutex::default(),
            mounts: File::open("/proc/self/mountinfo").ok(),
            is_blind: false.into(),
        }
    }

    /// Reports when `path` is created, written, replaced or removed.
    pub fn add_file(&self, path: &Path) {
        if let Some(dir) = path.parent() {
            self.add(dir, CHANGES, path.file_name());
        }
    }

    /// Like [`Self::add_file`], for all entries of `dir`.
    pub fn add_entries(&self, dir: &Path) {
        self.add(dir, CHANGES, None);
    }

    /// Reports when `dir` gains or loses an entry.
    pub fn add_listing(&self, dir: &Path) {
        self.add(dir, LISTING, None);
    }

    /// Reports when `file` is opened, executed or replaced.
    pub fn add_opens(&self, file: &Path) {
        self.add(file, Flags::IN_OPEN | Flags::IN_ATTRIB, None);
    }

    fn add(&self, path: &Path, flags: Flags, name: Option<&OsStr>) {
        let flags = flags | Flags::from_bits_retain(nix::libc::IN_MASK_ADD);
        match self
            .inotify
            .as_ref()
            .map(|inotify| inotify.add_watch(path, flags))
        {
            Some(Ok(watch)) => {
                let mut names = lock(&self.names);
                names
                    .entry(watch)
                    .or_default()
                    .insert(name.map(OsStr::to_owned));
            }
            Some(Err(Errno::ENOENT)) => self.add_file(path),
            Some(Err(Errno::ENOSPC)) => self.is_blind.store(true, Ordering::Relaxed),
            _ => {}
        }
    }

    /// Returns `true` at the first change. Returns `false` after `limit`, or once `other` is readable.
    pub fn wait(&self, limit: Duration, other: Option<BorrowedFd<'_>>) -> bool {
        let assumes_change = self.is_blind.load(Ordering::Relaxed) && limit > BLIND_PERIOD;
        let end = Instant::now() + if assumes_change { BLIND_PERIOD } else { limit };
        let sources = [
            (self.inotify.as_ref().map(AsFd::as_fd), PollFlags::POLLIN),
            (self.mounts.as_ref().map(AsFd::as_fd), PollFlags::POLLPRI),
            (other, PollFlags::POLLIN),
        ];
        let mut polled = Vec::from_iter(
            sources
                .iter()
                .filter_map(|(fd, flags)| Some(PollFd::new((*fd)?, *flags))),
        );
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let timeout = PollTimeout::try_from(left.as_micros().div_ceil(1000));
            let _ = poll(&mut polled, timeout.unwrap_or(PollTimeout::MAX));
            let mut results = polled.iter().map(|fd| fd.any() == Some(true));
            let [has_events, has_mounted, has_other] =
                sources.map(|(fd, _)| fd.is_some() && results.next() == Some(true));
            if (has_events && self.take_events()) || has_mounted {
                return true;
            }
            if has_other || Instant::now() >= end {
                return assumes_change;
            }
        }
    }

    /// Returns whether one of the queued events matters.
    fn take_events(&self) -> bool {
        let events = self.inotify.iter().flat_map(Inotify::read_events).flatten();
        let mut all = lock(&self.names);
        let mut matters = false;
        for event in events {
            let is_wanted = |names: &Names| names.contains(&None) || names.contains(&event.name);
            // An event without a name concerns the directory itself, or reports lost events.
            matters |= event.name.is_none() || all.get(&event.wd).is_none_or(is_wanted);
            if event.mask.contains(Flags::IN_IGNORED) {
                all.remove(&event.wd);
            }
        }
        matters
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_followed_from_before_its_directory_exists_and_its_neighbours_are_not() {
        let (root, watch) = (tempfile::tempdir().unwrap(), PathWatch::default());
        let [dir, file, other] = ["d", "d/file", "d/other"].map(|name| root.path().join(name));
        let reports = |change: &dyn Fn() -> std::io::Result<()>| {
            watch.add_file(&file);
            change().unwrap();
            watch.wait(Duration::ZERO, None)
        };
        assert!(reports(&|| fs::create_dir(&dir)));
        assert!(!reports(&|| fs::write(&other, "a")));
        assert!(reports(&|| fs::rename(&other, &file)));
        assert!(!reports(&|| fs::read(&file).map(drop)));
        assert!(reports(&|| fs::write(&file, "b")));
        assert!(reports(&|| fs::remove_dir_all(&dir)));
    }

    #[test]
    fn a_host_without_inotify_polls() {
        let watch = PathWatch {
            inotify: None,
            is_blind: true.into(),
            ..PathWatch::default()
        };
        assert!(watch.wait(30 * BLIND_PERIOD, None));
    }
}
