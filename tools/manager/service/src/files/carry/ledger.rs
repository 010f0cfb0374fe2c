//! What one host knows about its own carried files. Later versions must be able to read it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use repl_cluster::host::bounded;
use repl_cluster::host::path_watch::PathWatch;
use serde::{Deserialize, Serialize};

use super::RunId;
use crate::files::class;
use crate::files::state::{Kind, State, Sum, Tree};
use crate::files::store::{INDEX, Store};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Standby,
    Serving(RunId),
    /// The service has stopped here in good order. After a power cut, a file may be torn.
    Stopped,
}

/// A change that this host has made while it did not have the service.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in super::super) struct Change {
    pub(in super::super) path: PathBuf,
    before: Option<Sum>,
    /// Version 0.4.0 did not record this.
    before_kind: Option<Kind>,
    pub(in super::super) after: State,
}

impl Change {
    pub(in super::super) fn before(&self) -> Option<(Kind, Sum)> {
        Some((
            self.before_kind.unwrap_or(self.after.kind),
            self.before.clone()?,
        ))
    }
}

/// The index of this host's store.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in super::super) struct Ledger {
    pub(super) roots: BTreeMap<PathBuf, Role>,
    pub(super) files: Tree,
    /// The states that an interrupted pass may have installed.
    pub(super) coming: Tree,
    /// The jobs that were removed from this host while it stands by.
    pub(super) parked: Tree,
    pub(in super::super) changes: Vec<Change>,
    /// The paths of this host that the service is known to have had too.
    #[serde(default)]
    pub(super) shared: BTreeSet<PathBuf>,
    /// The files that stayed beside the volume's when this host last served.
    #[serde(default)]
    pub(in super::super) own: BTreeSet<PathBuf>,
}

impl Ledger {
    pub(in super::super) fn dir(data_dir: &Path) -> PathBuf {
        data_dir.join("carried")
    }

    /// Returns the last saved ledger, without waiting for a pass. A pass reports a damaged one.
    pub(in super::super) fn peek(data_dir: &Path, watch: &PathWatch) -> Self {
        let file = Self::dir(data_dir).join(INDEX);
        watch.add_file(&file);
        serde_json::from_slice(&bounded::read(file).unwrap_or_default()).unwrap_or_default()
    }

    /// Returns the files and links that the service is not known to have had.
    pub(in super::super) fn unshared(&self) -> impl Iterator<Item = &PathBuf> {
        let files = self
            .files
            .iter()
            .filter(|(_, state)| state.kind != Kind::Directory);
        files
            .map(|(path, _)| path)
            .filter(|path| !self.shared.contains(*path))
    }

    pub(super) fn sums(&self) -> impl Iterator<Item = &Sum> {
        let changes = self
            .changes
            .iter()
            .flat_map(|change| change.before.iter().chain([&change.after.sum]));
        self.files
            .values()
            .chain(self.parked.values())
            .map(|state| &state.sum)
            .chain(changes)
    }

    pub(in super::super) fn save(&self, store: &Store) -> io::Result<()> {
        store.save(self, self.sums())
    }

    /// Records that this host has changed a path to `after`.
    pub(super) fn note(&mut self, path: &Path, after: Option<&State>) {
        // A parked job was missing, so its new text is not based on the old one.
        let known = self
            .files
            .get(path)
            .filter(|_| !self.parked.contains_key(path));
        let version = |state: &State| (state.kind, state.sum.clone());
        let known = known.map(version);
        let is_continued =
            |earlier: &mut Change| earlier.path == path && Some(version(&earlier.after)) == known;
        let earlier = self.changes.extract_if(.., is_continued).next();
        let before = earlier.map_or(known, |earlier| earlier.before());
        if let Some(after) = after.cloned()
            && after.kind != Kind::Directory
            && before != Some(version(&after))
            && !class::is_leftover(path)
            && !self
                .changes
                .iter()
                .any(|other| other.path == path && version(&other.after) == version(&after))
        {
            let (before_kind, before) = before.unzip();
            self.changes.push(Change {
                path: path.to_owned(),
                before,
                before_kind,
                after,
            });
        }
    }
}
