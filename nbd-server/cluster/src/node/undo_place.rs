//! Examines the place of an undo file. These calls block if its disk hangs.

use std::io::ErrorKind;
use std::path::Path;

use nix::unistd::{AccessFlags, access};

use super::stores::space;
use crate::admin::Code;
use crate::config::undo::UndoFile;
use crate::config::{Node, size};
use crate::host::mounts;
use crate::host::shell::quoted;

/// A new file leaves a tenth of its size free, up to this much. A full disk would fail the stores.
const SPARE_BYTES_MAX: u64 = 1 << 30;

impl UndoFile {
    /// Returns the directory of the file.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Whether the file is missing, or shorter than its size.
    pub fn is_gone(&self) -> bool {
        match self.path.metadata() {
            Ok(found) => found.len() < self.bytes,
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }

    /// Returns why the file cannot be created, and the remedy. The space of the file that it
    /// `replaces` counts as free.
    #[must_use]
    pub fn obstacle(&self, node: &Node, replaces: Option<&Path>) -> Option<(Code, String)> {
        let (path, dir) = (self.path.display(), quoted(&self.dir().to_string_lossy()));
        let found = self.path.symlink_metadata().ok();
        if found.as_ref().is_some_and(|found| !found.is_file()) {
            let text = format!(
                "{path} is not a regular file: remove it, and set undo_dir to use another disk"
            );
            return Some((Code::BadFile, text));
        }
        if found.is_none()
            && let Some(why) = mounts::unmounted_above(&self.path, &node.meta_path())
        {
            return Some((Code::NotMounted, format!("{path}: {why}; mount it")));
        }
        if !self.dir().is_dir() {
            let text =
                format!("undo_dir {dir} is no directory: mount its disk, or run mkdir -p {dir}");
            return Some((Code::BadDirectory, text));
        }
        if let Err(errno) = access(self.dir(), AccessFlags::W_OK) {
            let text = format!(
                "{path} cannot be created ({errno}): make {dir} writable, and restart the unit of \
                 repld if you have changed its sandbox"
            );
            return Some((Code::BadDirectory, text));
        }
        if found.is_some_and(|found| found.len() == self.bytes) {
            return None;
        }
        let (id, free_bytes) = space::file_system(&self.path)?;
        let is_beside = |old: &&Path| {
            *old != self.path && space::file_system(old).is_some_and(|(other, _)| other == id)
        };
        let freed = replaces.filter(is_beside).into_iter().chain([&*self.path]);
        let free_bytes = free_bytes + freed.map(space::allocated_bytes).sum::<u64>();
        let spare_bytes = (self.bytes / 10).min(SPARE_BYTES_MAX);
        let text = format!(
            "{path} needs {} and a reserve of {}, but only {} are free: free some space, lower \
             size under [undo], or set undo_size or undo_dir for {}",
            size::text(self.bytes),
            space::rounded(spare_bytes),
            space::rounded(free_bytes),
            node.name
        );
        (free_bytes < self.bytes + spare_bytes).then_some((Code::LittleSpace, text))
    }
}
