//! The traces that a rewind leaves on a node: its file and its marks. `replctl rewind` continues
//! from them, and `repld` reports whether that is possible.

pub mod state;
pub mod trail;

use std::io;
use std::path::{Path, PathBuf};

use crate::host::durable;

/// The names of the rewind file. A rename records each step durably.
pub struct Names {
    /// The file is incomplete.
    pub new: PathBuf,
    /// The file is complete, and its changes may be written.
    pub ready: PathBuf,
    /// All changes are committed.
    pub written: PathBuf,
}

impl Names {
    /// Returns the names for a node with this undo file.
    pub fn beside(undo_file: &Path) -> Self {
        Self {
            new: undo_file.with_extension("rewind-new"),
            ready: undo_file.with_extension("rewind"),
            written: undo_file.with_extension("rewind-written"),
        }
    }

    /// Returns the names that a file has now.
    pub fn existing(&self) -> impl Iterator<Item = &PathBuf> {
        let all = [&self.new, &self.ready, &self.written].into_iter();
        all.filter(|path| path.exists())
    }

    /// Removes the file durably.
    pub fn remove_all(&self) -> io::Result<()> {
        self.existing().try_for_each(|path| durable::remove(path))
    }
}
