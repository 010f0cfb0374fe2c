//! Copies the carried files between the active host and the volume.
//!
//! Each path has three states: on the volume, on this host, and in this host's [`Ledger`], which has
//! it as of the last pass. A file that equals the ledger is at most old, and gets the volume's
//! state. Any other has been changed here. That change goes to the volume if this host has had the
//! service since the last pass, and is otherwise kept as an edit. No clock takes part.
//!
//! A file that the service has never had is the host's own. It stays, and does not go to the volume.

mod index;
pub(super) mod install;
mod ledger;
mod pairs;
pub mod proposal;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use repl_cluster::admin::Problem;
use repl_cluster::admin::{Code, Severity};
use repl_cluster::config::Node;
use repl_cluster::host::path_watch::PathWatch;
use serde::{Deserialize, Serialize};

use super::class::{self, is_below};
use super::state::{Kind, Place, Tree, adopt, differing};
use super::store::Store;
use index::Index;
pub use install::require_replaceable;
pub(super) use ledger::Ledger;
use ledger::Role;
use scan::Scan;

/// Identifies one run of the service on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunId(pub String);

/// Returns the problem of a path that does not follow the service.
pub fn fault(seen: String) -> Problem {
    Problem::warning(Code::NotCarried, seen)
}

/// One pass over the carried files. Other passes on this host wait until it ends.
pub struct Pass {
    host: String,
    data_dir: PathBuf,
    is_job: fn(&Path) -> bool,
    store: Store,
    ledger: Ledger,
    scan: Scan,
    /// The paths that have left `carry` since the last pass.
    dropped: BTreeMap<PathBuf, Role>,
    /// The paths that have entered it.
    added: Vec<PathBuf>,
}

/// Whether this host carries files, or has done so.
pub fn is_in_use(node: &Node, carry: &[PathBuf]) -> bool {
    !carry.is_empty() || Ledger::dir(&node.data_dir).exists()
}

/// Returns the reasons why this host could not carry these paths.
pub fn obstacles(carry: &[PathBuf]) -> Vec<Problem> {
    Scan::of(carry, None).faults
}

/// Gives the volume this host's files at paths that are about to enter `carry`. A failover during that
/// change could otherwise make a standby's old files the first ones.
pub fn seed(node: &Node, paths: &[PathBuf], volume: &Store) -> io::Result<()> {
    let scan = Scan::of(paths, None);
    volume
        .load::<Index>()?
        .write(volume, &node.name, &scan, &scan.files)
}

/// Removes this host's ledger. Replaced files stay, and so do the changes that were never used.
pub fn forget(node: &Node) -> io::Result<()> {
    if !is_in_use(node, &[]) {
        return Ok(());
    }
    let pass = Pass::begin(node, &[], None)?;
    let changes = pass
        .ledger
        .changes
        .iter()
        .map(|change| (&change.path, &change.after));
    for (path, state) in changes.chain(&pass.ledger.parked) {
        install::keep(&node.data_dir, path, pass.store.body(state)?)?;
    }
    std::fs::remove_dir_all(Ledger::dir(&node.data_dir))
}

impl Pass {
    /// Reads the files. `watch` reports their later changes.
    pub fn begin(node: &Node, carry: &[PathBuf], watch: Option<&PathWatch>) -> io::Result<Self> {
        Self::new(&node.name, &node.data_dir, carry, watch)
    }

    fn new(
        host: &str,
        data_dir: &Path,
        carry: &[PathBuf],
        watch: Option<&PathWatch>,
    ) -> io::Result<Self> {
        let store = Store::open(&Ledger::dir(data_dir))?;
        let (mut ledger, mut scan) = (store.load::<Ledger>()?, Scan::of(carry, watch));
        let dropped =
            BTreeMap::from_iter(ledger.roots.extract_if(.., |root, _| !carry.contains(root)));
        ledger
            .files
            .retain(|path, _| is_below(path, ledger.roots.keys()));
        ledger.shared.retain(|path| is_below(path, carry));
        let added = Vec::from_iter(
            scan.roots
                .iter()
                .filter(|root| !ledger.roots.contains_key(*root))
                .cloned(),
        );
        ledger
            .roots
            .extend(added.iter().map(|root| (root.clone(), Role::Standby)));
        ledger.files.extend(within(&scan.files, &added));
        let installed = ledger
            .coming
            .extract_if(.., |path, _| is_below(path, &scan.roots));
        ledger
            .files
            .extend(installed.filter(|(path, state)| scan.files.get(path) == Some(state)));
        scan.load(&store, &ledger.parked);
        let (host, data_dir) = (host.to_owned(), data_dir.to_owned());
        Ok(Self {
            host,
            data_dir,
            is_job: class::is_job,
            store,
            ledger,
            scan,
            dropped,
            added,
        })
    }

    /// Returns this host's files, with its parked jobs.
    fn own_files(&self) -> Tree {
        let mut files = within(&self.ledger.parked, &self.scan.roots);
        files.extend(self.scan.files.clone());
        files
    }

    fn save(&self) -> io::Result<()> {
        for bytes in self
            .ledger
            .sums()
            .filter_map(|sum| self.scan.contents.get(sum))
        {
            self.store.put(bytes)?;
        }
        self.ledger.save(&self.store)
    }

    fn has_service_had(&self, path: &Path, index: &Index) -> bool {
        index.files.contains_key(path)
            || self.ledger.shared.contains(path)
            || index.removed.iter().any(|removed| removed == path)
    }

    /// Returns the service's files together with this host's own.
    fn beside_own(&self, wanted: &Tree, index: &Index) -> Tree {
        let mut all = wanted.clone();
        for path in self.scan.files.keys() {
            // `carry` names such a path as the service's, and its text is kept and reported.
            let is_edited = || {
                self.ledger
                    .changes
                    .iter()
                    .any(|change| change.path == *path)
            };
            let is_claimed = self.scan.roots.contains(path) && ((self.is_job)(path) || is_edited());
            if !is_claimed && !self.has_service_had(path, index) {
                add_with_directories(&mut all, &self.scan.files, path);
            }
        }
        scan::connected(all, &self.scan.roots)
    }

    /// Whether [`Self::note_shared`] could have an effect.
    pub fn has_unshared(&self) -> bool {
        self.ledger.unshared().next().is_some()
            || self
                .scan
                .files
                .keys()
                .any(|path| !self.ledger.files.contains_key(path))
    }

    /// Records which files of this standby the active host has too.
    pub fn note_shared(&mut self, is_shared: impl Fn(&Path) -> bool) {
        let paths = self.own_files().into_keys().filter(|path| is_shared(path));
        self.ledger.shared.extend(paths);
    }

    /// Whether this host's change of a path is the newest one.
    fn leads(&self, path: &Path, index: &Index, run: &RunId) -> bool {
        let (root, role) = (self.ledger.roots.iter())
            .find(|(root, _)| path.starts_with(root))
            .expect("the path was scanned");
        // The volume is ahead after a rewind, a restore, or a failed installation.
        (index.files.get(path) == self.ledger.files.get(path) || !self.has_service_had(path, index))
            && match role {
                Role::Serving(known) => known == run,
                Role::Stopped => {
                    index.roots.get(root) == Some(&self.host)
                        && !self.ledger.parked.contains_key(path)
                }
                Role::Standby => false,
            }
    }

    /// Returns the files with which the service has to run.
    fn merge(&mut self, index: &Index, run: &RunId) -> Tree {
        let (own, roots) = (self.own_files(), self.scan.roots.clone());
        let is_stored = |path: &PathBuf| is_below(path, index.roots.keys());
        let mut wanted = within(&index.files, &roots);
        wanted.extend(own.clone().into_iter().filter(|(path, _)| !is_stored(path)));
        for path in differing(&own, &within(&self.ledger.files, &roots))
            .into_iter()
            .filter(is_stored)
        {
            if self.leads(&path, index, run) {
                wanted.remove(&path);
                add_with_directories(&mut wanted, &own, &path);
            } else if own.get(&path) != wanted.get(&path) {
                self.ledger.note(&path, own.get(&path));
                adopt(&mut self.ledger.files, &own, &path);
            }
        }
        scan::connected(wanted, &roots)
    }

    /// Like [`Self::serve`], for a service that runs already, and so has used this host's files at the
    /// paths that are new in `carry`. They count as changes.
    pub fn serve_running(&mut self, volume: &Store, run: &RunId) -> io::Result<()> {
        let index = volume.load::<Index>()?;
        self.ledger
            .files
            .retain(|path, _| !is_below(path, &self.added));
        for root in self
            .added
            .iter()
            .filter(|root| index.roots.get(*root) == Some(&self.host))
        {
            self.ledger
                .files
                .extend(within(&index.files, std::slice::from_ref(root)));
            self.ledger
                .roots
                .insert(root.clone(), Role::Serving(run.clone()));
        }
        self.serve(volume, run)
    }

    /// Installs the volume's newer files, and gives it this host's changes.
    pub fn serve(&mut self, volume: &Store, run: &RunId) -> io::Result<()> {
        let (old, roots) = (volume.load::<Index>()?, self.scan.roots.clone());
        let (wanted, stored) = (self.merge(&old, run), within(&old.files, &roots));
        self.scan.load(volume, &stored);
        self.ledger
            .shared
            .extend(stored.keys().chain(wanted.keys()).cloned());
        let present = self.beside_own(&wanted, &old);
        let own = present
            .iter()
            .filter(|(path, state)| state.kind != Kind::Directory && !wanted.contains_key(*path));
        self.ledger.own = own.map(|(path, _)| path.clone()).collect();
        if present != self.scan.files {
            self.ledger.coming = wanted.clone();
            self.save()?;
            install::run(&self.data_dir, &mut self.scan, &present, &old.parents);
            self.ledger.coming.clear();
        }
        let mut whole = wanted.clone();
        for path in pairs::split_by(&stored, &wanted, &self.scan.contents) {
            adopt(&mut whole, &stored, &path);
            // The operator's next step usually ends this, so it is only a notice.
            self.scan.faults.extend(wanted.contains_key(&path).then(|| {
                let seen = format!(
                    "{path:?} waits for its other half: a certificate and its key no longer match"
                );
                Problem::new(Code::NotCarried, Severity::Notice, seen)
            }));
        }
        // A path that only another host's config has stays on the volume.
        let mut index = old;
        index
            .roots
            .retain(|root, _| self.dropped.get(root) != Some(&Role::Serving(run.clone())));
        let written = index.write(volume, &self.host, &self.scan, &whole);
        // A change that is not on the volume must still look like one in the next pass.
        let mut known = if written.is_ok() { whole } else { stored };
        self.ledger.parked.retain(|path, state| match () {
            () if !is_below(path, &roots) => true,
            () if wanted.contains_key(path) && !self.scan.files.contains_key(path) => true,
            () if wanted.get(path) == Some(&*state) => false,
            // A job that the volume replaces stays parked until a copy of it is kept.
            () => self
                .store
                .body(state)
                .is_ok_and(|body| install::keep(&self.data_dir, path, body).is_err()),
        });
        let own = self.own_files();
        self.ledger
            .shared
            .retain(|path| own.contains_key(path) || !is_below(path, &roots));
        for path in differing(&self.scan.files, &wanted) {
            adopt(&mut known, &own, &path);
        }
        self.ledger.files.retain(|path, _| !is_below(path, &roots));
        self.ledger.files.extend(known);
        self.ledger.roots.extend(
            roots
                .into_iter()
                .map(|root| (root, Role::Serving(run.clone()))),
        );
        self.save().and(written)
    }

    /// Records that the volume has all changes of `run`. Later ones count until another host serves.
    pub fn close(&mut self, run: &RunId) {
        let roles = self.ledger.roots.values_mut();
        roles
            .filter(|role| **role == Role::Serving(run.clone()))
            .for_each(|role| *role = Role::Stopped);
    }

    /// Removes the service's jobs, and notes this host's changes. `is_relieved` is whether another host serves.
    pub fn stand_by(&mut self, is_relieved: bool) -> io::Result<()> {
        for role in self.ledger.roots.values_mut() {
            if is_relieved || *role != Role::Stopped {
                *role = Role::Standby;
            }
        }
        let (own, is_job) = (self.own_files(), self.is_job);
        let stopped = self
            .ledger
            .roots
            .iter()
            .filter(|(_, role)| **role == Role::Stopped);
        let stopped = Vec::from_iter(stopped.map(|(root, _)| root.clone()));
        for path in differing(&own, &within(&self.ledger.files, &self.scan.roots)) {
            if is_job(&path) || !is_below(&path, &stopped) {
                self.ledger.note(&path, own.get(&path));
                adopt(&mut self.ledger.files, &own, &path);
            }
        }
        let mut wanted = self.scan.files.clone();
        let jobs = wanted.extract_if(.., |path, state| {
            is_job(path)
                && state.kind != Kind::Directory
                && (self.scan.roots.contains(path) || self.ledger.shared.contains(path))
        });
        self.ledger.parked.extend(jobs);
        self.save()?;
        install::run(&self.data_dir, &mut self.scan, &wanted, &BTreeMap::new());
        Ok(())
    }

    /// Puts back the parked jobs that are no longer carried, and returns all faults of this pass.
    pub fn end(mut self) -> io::Result<Vec<Problem>> {
        let roots = Vec::from_iter(self.ledger.roots.keys().cloned());
        for (path, state) in Tree::from_iter(
            self.ledger
                .parked
                .extract_if(.., |path, _| !is_below(path, &roots)),
        ) {
            if Place::open(&path)?.is_none() && path.parent().is_some_and(Path::exists) {
                install::replace(
                    &self.data_dir,
                    &path,
                    &state.access,
                    &self.store.body(&state)?,
                )?;
            }
        }
        self.save()?;
        Ok(self.scan.faults)
    }
}

/// Fills the gaps of `tree` at and above a path, if `source` has that path.
fn add_with_directories(tree: &mut Tree, source: &Tree, path: &Path) {
    for (path, state) in path
        .ancestors()
        .map_while(|path| source.get_key_value(path))
    {
        tree.entry(path.clone()).or_insert_with(|| state.clone());
    }
}

fn within(tree: &Tree, roots: &[PathBuf]) -> Tree {
    let inside = tree.iter().filter(|(path, _)| is_below(path, roots));
    inside
        .map(|(path, state)| (path.clone(), state.clone()))
        .collect()
}
