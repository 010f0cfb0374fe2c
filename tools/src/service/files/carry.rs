//! Copies the carried files between the active host and the volume.
//!
//! Each path has three states: on the volume, on this host, and in this host's [`Ledger`], which has
//! it as of the last pass. A file that equals the ledger is at most old, and gets the volume's
//! state. Any other has been changed here. That change goes to the volume if this host has had the
//! service since the last pass, and is otherwise kept as an edit. No clock takes part.

pub(super) mod install;
mod pairs;
pub(crate) mod proposal;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use nbd_server::config::Node;
use nbd_server::internal::host::path_watch::PathWatch;
use serde::{Deserialize, Serialize};

use super::class::{self, is_below};
use super::state::{Access, Kind, Place, State, Sum, Tree, adopt, differing};
use super::store::Store;
use install::Installer;
use scan::Scan;

/// Identifies one run of the service on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunId(pub(crate) String);

/// The index of the volume's store.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Index {
    /// Each path of `carry`, with the host that has served with it last.
    roots: BTreeMap<PathBuf, String>,
    /// The directories above those paths.
    parents: BTreeMap<PathBuf, Access>,
    files: Tree,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Standby,
    Serving(RunId),
    /// The service has stopped here in good order. After a power cut, a file may be torn.
    Stopped,
}

/// A change that this host has made while it did not have the service.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Change {
    pub(super) before: Option<Sum>,
    pub(super) after: State,
}

/// The index of this host's store.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    roots: BTreeMap<PathBuf, Role>,
    files: Tree,
    /// The states that an interrupted pass may have installed.
    coming: Tree,
    /// The jobs that were removed from this host while it stands by.
    parked: Tree,
    pub(super) changes: BTreeMap<PathBuf, Change>,
}

impl Ledger {
    pub(super) fn dir(data_dir: &Path) -> PathBuf {
        data_dir.join("carried")
    }

    fn sums(&self) -> impl Iterator<Item = &Sum> {
        let changes = self
            .changes
            .values()
            .flat_map(|change| change.before.iter().chain([&change.after.sum]));
        self.files
            .values()
            .chain(self.parked.values())
            .map(|state| &state.sum)
            .chain(changes)
    }

    pub(super) fn save(&self, store: &Store) -> io::Result<()> {
        store.save(self, self.sums())
    }

    /// Records that this host has changed a path to `after`.
    fn note(&mut self, path: &Path, after: Option<&State>) {
        // A parked job was missing, so its new text is not based on the old one.
        let known = self
            .files
            .get(path)
            .filter(|_| !self.parked.contains_key(path));
        let known = known.map(|state| state.sum.clone());
        let before = match self.changes.get(path) {
            Some(earlier) if Some(&earlier.after.sum) == known.as_ref() => {
                self.changes.remove(path).and_then(|earlier| earlier.before)
            }
            _ => known,
        };
        if let Some(after) = after.cloned()
            && after.kind != Kind::Directory
            && before.as_ref() != Some(&after.sum)
            && !class::is_leftover(path)
        {
            self.changes
                .insert(path.to_owned(), Change { before, after });
        }
    }
}

/// A path that does not follow the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) text: String,
    /// Whether the operator's next step usually ends it.
    pub(crate) is_passing: bool,
}

impl Fault {
    pub(crate) fn new(text: String) -> Self {
        Self {
            text,
            is_passing: false,
        }
    }
}

/// One pass over the carried files. Other passes on this host wait until it ends.
pub(crate) struct Pass {
    host: String,
    data_dir: PathBuf,
    is_job: fn(&Path) -> bool,
    store: Store,
    ledger: Ledger,
    scan: Scan,
    /// The paths that have left `carry` since the last pass.
    dropped: BTreeMap<PathBuf, Role>,
}

/// Whether this host carries files, or has done so.
pub(crate) fn is_in_use(node: &Node, carry: &[PathBuf]) -> bool {
    !carry.is_empty() || Ledger::dir(&node.data_dir).exists()
}

/// Returns the reasons why this host could not carry these paths.
pub(crate) fn obstacles(carry: &[PathBuf]) -> Vec<Fault> {
    Scan::of(carry, None).faults
}

/// Removes this host's ledger. Replaced files stay, and so do the changes that were never used.
pub(crate) fn forget(node: &Node) -> io::Result<()> {
    if !is_in_use(node, &[]) {
        return Ok(());
    }
    let pass = Pass::begin(node, &[], None)?;
    let changes = pass
        .ledger
        .changes
        .iter()
        .map(|(path, change)| (path, &change.after));
    for (path, state) in changes.chain(&pass.ledger.parked) {
        install::keep(&node.data_dir, path, &pass.store.get(&state.sum)?)?;
    }
    std::fs::remove_dir_all(Ledger::dir(&node.data_dir))
}

impl Pass {
    /// Reads the files. `watch` reports their later changes.
    pub(crate) fn begin(
        node: &Node,
        carry: &[PathBuf],
        watch: Option<&PathWatch>,
    ) -> io::Result<Self> {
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
        for root in &scan.roots {
            if !ledger.roots.contains_key(root) {
                ledger.roots.insert(root.clone(), Role::Standby);
                ledger
                    .files
                    .extend(within(&scan.files, std::slice::from_ref(root)));
            }
        }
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

    /// Makes this host's files equal to `wanted`, as far as possible.
    fn install(&mut self, wanted: &Tree, parents: &BTreeMap<PathBuf, Access>) {
        Installer {
            data_dir: &self.data_dir,
            parents,
            wanted,
        }
        .run(&mut self.scan);
    }

    /// Whether this host's change of a path is the newest one.
    fn leads(&self, path: &Path, index: &Index, run: &RunId) -> bool {
        let (root, role) = (self.ledger.roots.iter())
            .find(|(root, _)| path.starts_with(root))
            .expect("the path was scanned");
        match role {
            Role::Serving(known) => known == run,
            // A rewind or a restore changes the volume without another host.
            Role::Stopped => {
                index.roots.get(root) == Some(&self.host)
                    && index.files.get(path) == self.ledger.files.get(path)
                    && !self.ledger.parked.contains_key(path)
            }
            Role::Standby => false,
        }
    }

    /// Returns the files with which the service has to run.
    fn merge(&mut self, index: &Index, run: &RunId) -> Tree {
        let (own, roots) = (self.own_files(), self.scan.roots.clone());
        let (stored, new): (Vec<_>, Vec<_>) = roots
            .iter()
            .cloned()
            .partition(|root| index.roots.contains_key(root));
        let mut wanted = within(&index.files, &stored);
        wanted.extend(within(&own, &new));
        for path in differing(&within(&own, &stored), &within(&self.ledger.files, &stored)) {
            if self.leads(&path, index, run) {
                adopt(&mut wanted, &own, &path);
            } else if own.get(&path) != wanted.get(&path) {
                self.ledger.note(&path, own.get(&path));
                adopt(&mut self.ledger.files, &own, &path);
            }
        }
        scan::connected(wanted, &roots)
    }

    /// Installs the volume's newer files, and gives it this host's changes.
    pub(crate) fn serve(&mut self, volume: &Store, run: &RunId) -> io::Result<()> {
        let (old, roots) = (volume.load::<Index>()?, self.scan.roots.clone());
        let (wanted, stored) = (self.merge(&old, run), within(&old.files, &roots));
        self.scan.load(volume, &stored);
        if wanted != self.scan.files {
            self.ledger.coming = wanted.clone();
            self.save()?;
            self.install(&wanted, &old.parents);
            self.ledger.coming.clear();
        }
        let mut whole = wanted.clone();
        for path in pairs::split_by(&stored, &wanted, &self.scan.contents) {
            adopt(&mut whole, &stored, &path);
            self.scan
                .faults
                .extend(wanted.contains_key(&path).then(|| Fault {
                text: format!(
                    "{path:?} waits for its other half: a certificate and its key no longer match"
                ),
                is_passing: true,
            }));
        }
        let written = self.write(volume, &old, &whole, run);
        // A change that is not on the volume must still look like one in the next pass.
        let mut known = if written.is_ok() { whole } else { stored };
        self.ledger.parked.retain(|path, _| {
            !is_below(path, &roots)
                || wanted.contains_key(path) && !self.scan.files.contains_key(path)
        });
        let own = self.own_files();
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

    fn write(&self, volume: &Store, old: &Index, files: &Tree, run: &RunId) -> io::Result<()> {
        let (mut index, roots) = (old.clone(), &self.scan.roots);
        // A path that only another host's config has stays on the volume.
        index.roots.retain(|root, _| {
            self.dropped.get(root) != Some(&Role::Serving(run.clone())) && !is_below(root, roots)
        });
        index
            .files
            .retain(|path, _| is_below(path, index.roots.keys()) && !is_below(path, roots));
        index.files.extend(files.clone());
        index
            .roots
            .extend(roots.iter().map(|root| (root.clone(), self.host.clone())));
        let is_current = |root: &&PathBuf| {
            let root = std::slice::from_ref(*root);
            within(files, root) == within(&self.scan.files, root)
        };
        for dir in roots
            .iter()
            .filter(is_current)
            .flat_map(|root| root.ancestors().skip(1))
        {
            index
                .parents
                .extend(Place::directory(dir).map(|found| (dir.to_owned(), found.access())));
        }
        for bytes in files
            .values()
            .filter_map(|state| self.scan.contents.get(&state.sum))
        {
            volume.put(bytes)?;
        }
        // A change that a power cut takes back from this host would look like a new one.
        for path in differing(&old.files, &index.files)
            .iter()
            .filter(|path| is_below(path, roots))
        {
            for place in path.ancestors().take(2).flat_map(Place::open).flatten() {
                let _ = place.sync();
            }
        }
        volume.save(&index, index.files.values().map(|state| &state.sum))
    }

    /// Records that the volume has all changes of `run`. Later ones count until another host serves.
    pub(crate) fn close(&mut self, run: &RunId) {
        let roles = self.ledger.roots.values_mut();
        roles
            .filter(|role| **role == Role::Serving(run.clone()))
            .for_each(|role| *role = Role::Stopped);
    }

    /// Removes the jobs, and notes this host's changes. `is_relieved` is whether another host serves.
    pub(crate) fn stand_by(&mut self, is_relieved: bool) -> io::Result<()> {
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
            is_job(path) && state.kind != Kind::Directory
        });
        self.ledger.parked.extend(jobs);
        self.save()?;
        self.install(&wanted, &BTreeMap::new());
        Ok(())
    }

    /// Puts back the parked jobs that are no longer carried, and returns all faults of this pass.
    pub(crate) fn end(mut self) -> io::Result<Vec<Fault>> {
        let roots = Vec::from_iter(self.ledger.roots.keys().cloned());
        for (path, state) in Tree::from_iter(
            self.ledger
                .parked
                .extract_if(.., |path, _| !is_below(path, &roots)),
        ) {
            if Place::open(&path)?.is_none() && path.parent().is_some_and(Path::exists) {
                install::replace(&self.data_dir, &path, &state, &self.store.get(&state.sum)?)?;
            }
        }
        self.save()?;
        Ok(self.scan.faults)
    }
}

fn within(tree: &Tree, roots: &[PathBuf]) -> Tree {
    let inside = tree.iter().filter(|(path, _)| is_below(path, roots));
    inside
        .map(|(path, state)| (path.clone(), state.clone()))
        .collect()
}
