//! The list of the carried files on the volume. Backups have it, so later versions must be able to read it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::scan::Scan;
use super::within;
use crate::files::class::is_below;
use crate::files::state::{Access, Place, Tree, differing};
use crate::files::store::Store;

const REMOVED_MAX: usize = 1000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Index {
    /// Each path of `carry`, with the host that has served with it last.
    pub(super) roots: BTreeMap<PathBuf, String>,
    /// The directories above those paths.
    pub(super) parents: BTreeMap<PathBuf, Access>,
    pub(super) files: Tree,
    /// The last paths that have left `files`, the oldest first. Version 0.4.0 drops this list.
    #[serde(default)]
    pub(super) removed: Vec<PathBuf>,
}

impl Index {
    /// Stores `files` as the state of the paths that `host` has scanned.
    pub(super) fn write(
        mut self,
        volume: &Store,
        host: &str,
        scan: &Scan,
        files: &Tree,
    ) -> io::Result<()> {
        let roots = &scan.roots;
        // A change that a power cut takes back from this host would look like a new one.
        for path in differing(&within(&self.files, roots), files) {
            for place in path.ancestors().take(2).flat_map(Place::open).flatten() {
                let _ = place.sync();
            }
        }
        self.removed.extend(within(&self.files, roots).into_keys());
        self.removed.retain(|path| !files.contains_key(path));
        self.removed
            .drain(..self.removed.len().saturating_sub(REMOVED_MAX));
        self.roots.retain(|root, _| !is_below(root, roots));
        self.files
            .retain(|path, _| is_below(path, self.roots.keys()) && !is_below(path, roots));
        self.files.extend(files.clone());
        self.roots
            .extend(roots.iter().map(|root| (root.clone(), host.to_owned())));
        // A directory that has kept a file from being installed must not become the model.
        let mut behind = differing(files, &scan.files);
        behind.retain(|path| files.contains_key(path));
        for dir in roots.iter().flat_map(|root| root.ancestors().skip(1)) {
            if !self.parents.contains_key(dir) || !behind.iter().any(|path| path.starts_with(dir)) {
                self.parents
                    .extend(Place::directory(dir).map(|found| (dir.to_owned(), found.access())));
            }
        }
        for bytes in files
            .values()
            .filter_map(|state| scan.contents.get(&state.sum))
        {
            volume.put(bytes)?;
        }
        volume.save(&self, self.files.values().map(|state| &state.sum))
    }
}
