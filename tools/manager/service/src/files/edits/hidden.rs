//! Finds the files that have changed in this host's own copy of the service's directories.
//!
//! The copy is visible on a standby. On the active host, a shell that was in a directory before the
//! mount still reaches it.

use std::collections::{BTreeMap, VecDeque};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use repl_base::system::anchor::Entry;
use repl_base::system::mounts;
use repl_base::system::paths::entries_in;
use repl_cluster::config::Node;
use repl_cluster::host::path_watch::PathWatch;
use rustix::mount::{OpenTreeFlags, open_tree};
use serde::{Deserialize, Serialize};

use super::{Choice, EDITS_MAX, Edit};
use crate::files::body::{Body, Fingerprint};
use crate::files::class::{self, Site, is_below};
use crate::files::footprint::named::is_setting;
use crate::files::state::{Kind, Place, Sum};
use crate::files::store::Store;
use crate::systems::bound_directories;

/// The most entries of each directory that are examined, from the top down.
const ENTRIES_MAX: usize = 10_000;
/// The most of those in one folder, so that recordings do not use up the search.
const FOLDER_ENTRIES_MAX: usize = 1000;
const WATCHES_MAX: usize = 300;
/// The most settings of each directory whose text is kept, to show a later change.
const TEXTS_MAX: usize = 300;

/// A file's size, and the time of its last write. `chown` changes neither.
type Stamp = (u64, i64, i64);

fn stamp(file: &Metadata) -> Stamp {
    (file.len(), file.mtime(), file.mtime_nsec())
}

#[derive(Default, Serialize, Deserialize)]
struct Baseline {
    /// When each directory was first examined. An older file has not changed, unless `known` has it.
    since: BTreeMap<PathBuf, SystemTime>,
    /// The settings, and the settled files.
    known: BTreeMap<PathBuf, (Stamp, Option<Sum>)>,
}

pub fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("hidden")
}

/// This host's own copy of one directory.
struct OwnCopy {
    path: PathBuf,
    top: Place,
    /// The private mount that `top` needs.
    _mount: Place,
}

impl OwnCopy {
    /// Returns `None` if the copy is missing, or is a file system of its own under the volume.
    fn open(site: Site<'_>, path: &Path) -> Option<Self> {
        let (table, name) = (mounts::last_known(), path.file_name()?);
        if mounts::may_hang(&table, path) || mounts::may_hang(&table, path.parent()?) {
            return None;
        }
        let parent = Entry::of(path).ok()?.dir;
        let point = parent.real().join(name);
        let volumes = site
            .service
            .mounts
            .iter()
            .map(|mount| mounts::real(&table, &mount.point));
        let volumes =
            Vec::from_iter(volumes.filter_map(|point| {
                Some(&table.iter().rfind(|mount| mount.point == point)?.device)
            }));
        let is_volume = Vec::from_iter(
            table
                .iter()
                .filter(|mount| mount.point == point)
                .map(|mount| volumes.contains(&&mount.device)),
        );
        // A copy of a mount has no other mounts in it.
        let bare = |dir: PathBuf| {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            Place::of(open_tree(rustix::fs::CWD, dir, flags).ok()?.into()).ok()
        };
        let (mount, name) = match is_volume[..] {
            [] | [true] => (bare(parent.path())?, name),
            [false] => (
                bare(Place::directory(&point).ok()?.path()).filter(|_| mounts::table() == table)?,
                ".".as_ref(),
            ),
            _ => return None,
        };
        let top = mount.entry(name).ok()?.filter(|top| top.facts.is_dir())?;
        Some(Self {
            path: path.to_owned(),
            top,
            _mount: mount,
        })
    }

    fn place(&self, path: &Path) -> Option<Place> {
        self.top
            .entry(Path::new(".").join(path.strip_prefix(&self.path).ok()?))
            .ok()?
    }

    /// Returns the files and links that a person may have changed.
    fn files(&self, site: Site<'_>, watch: Option<&PathWatch>) -> Vec<(PathBuf, Metadata)> {
        let (mut queue, mut files) = (VecDeque::from([self.path.clone()]), Vec::new());
        let (mut entries_left, mut watches) = (ENTRIES_MAX, 0..WATCHES_MAX);
        while let Some(dir) = queue.pop_front().filter(|_| entries_left > 0) {
            // A package's scripts upgrade the database that they find, which is no person's edit.
            let is_database = |dir: &Place| {
                servers::database_marks().any(|mark| matches!(dir.entry(mark), Ok(Some(_))))
            };
            let Some(place) = self
                .place(&dir)
                .filter(|place| !is_noise(site, &dir) && !is_database(place))
            else {
                continue;
            };
            watch
                .zip(watches.next())
                .inspect(|(watch, _)| watch.add_entries(&place.path()));
            for entry in entries_in(place.path()).take(entries_left.min(FOLDER_ENTRIES_MAX)) {
                entries_left -= 1;
                match (dir.join(entry.file_name()), entry.metadata()) {
                    (path, Ok(file)) if file.is_dir() => queue.push_back(path),
                    (path, Ok(file)) if file.is_file() || file.is_symlink() => {
                        files.push((path, file))
                    }
                    _ => {}
                }
            }
        }
        files
    }
}

/// Whether programs write this path by themselves, also on a standby.
fn is_noise(site: Site<'_>, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.to_str().is_none()
        || class::is_scratch(path)
        || class::is_generated(path)
        || class::is_leftover(path)
        || is_below(path, &site.service.local)
        || ["log", "logs", "cache", "tmp"].contains(&&*name)
        || name.starts_with("astdb")
}

struct Session {
    store: Store,
    baseline: Baseline,
}

impl Session {
    fn open(node: &Node) -> io::Result<Self> {
        let store = Store::open(&dir(&node.data_dir))?;
        Ok(Self {
            baseline: store.load()?,
            store,
        })
    }

    fn save(mut self) -> io::Result<()> {
        let Baseline { since, known } = &mut self.baseline;
        known.retain(|path, _| is_below(path, since.keys()));
        let texts = self.baseline.known.values().flat_map(|(_, sum)| sum);
        self.store.save(&self.baseline, texts)
    }

    /// Takes a file as it is now for unchanged.
    fn accept(&mut self, path: &Path, place: &Place) -> io::Result<()> {
        let text = is_setting(path, &place.facts)
            .then(|| place.contents().ok())
            .flatten();
        let sum = text
            .map(|bytes| self.store.put(&Body::File(bytes).pack()))
            .transpose()?;
        self.baseline
            .known
            .insert(path.to_owned(), (stamp(&place.facts), sum));
        Ok(())
    }

    /// Calls `visit` for each changed file. A directory that is new to this host has none.
    fn walk(
        &mut self,
        site: Site<'_>,
        watch: Option<&PathWatch>,
        mut visit: impl FnMut(&mut Self, &Path, &Place) -> io::Result<()>,
    ) -> io::Result<()> {
        self.baseline
            .since
            .retain(|dir, _| bound_directories(site.service).any(|own| own == dir));
        for dir in bound_directories(site.service) {
            let is_new = !self.baseline.since.contains_key(dir);
            let copy = OwnCopy::open(site, dir);
            let since = *self
                .baseline
                .since
                .entry(dir.clone())
                .or_insert_with(SystemTime::now);
            let (Some(copy), mut texts) = (copy, 0..TEXTS_MAX) else {
                continue;
            };
            for (path, file) in copy.files(site, watch) {
                let known = self.baseline.known.get(&path).cloned();
                // A copy can keep the time of its original, but is a new file.
                let is_recent = || {
                    [file.modified(), file.created()]
                        .into_iter()
                        .flatten()
                        .any(|at| at > since)
                };
                let has_changed = known
                    .as_ref()
                    .map_or_else(is_recent, |(old, _)| *old != stamp(&file));
                if (has_changed || is_new && is_setting(&path, &file) && texts.next().is_some())
                    && !is_noise(site, &path)
                    && let Some(place) = copy.place(&path)
                {
                    let old_text = known.and_then(|(_, sum)| sum);
                    match is_new
                        || old_text.is_some_and(|sum| {
                            place.contents().is_ok_and(|bytes| Sum::of(bytes) == sum)
                        }) {
                        true => self.accept(&path, &place)?,
                        false => visit(self, &path, &place)?,
                    }
                }
            }
        }
        Ok(())
    }
}

fn fingerprint(place: &Place) -> Option<Fingerprint> {
    Some(place.body().ok()??.fingerprint())
}

pub(super) fn edits(
    site: Site<'_>,
    watch: Option<&PathWatch>,
    is_chosen: Choice<'_>,
) -> io::Result<Vec<Edit>> {
    let (mut session, mut edits) = (Session::open(site.node)?, Vec::new());
    session.walk(site, watch, |session, path, place| {
        if edits.len() < EDITS_MAX && is_chosen(path, &|| fingerprint(place)) {
            let known = session
                .baseline
                .known
                .get(path)
                .and_then(|(_, sum)| session.store.get(sum.as_ref()?).ok());
            edits.push(Edit {
                path: path.to_owned(),
                before: known.map(|packed| Body::unpack(Kind::File, packed)),
                after: place
                    .body()
                    .ok()
                    .flatten()
                    .map(|body| (place.access(), body)),
            });
        }
        Ok(())
    })?;
    edits.sort_by(|one, other| one.path.cmp(&other.path));
    session.save().map(|()| edits)
}

pub(super) fn settle(site: Site<'_>, is_chosen: Choice<'_>) -> io::Result<usize> {
    let (mut session, mut count) = (Session::open(site.node)?, 0);
    session.walk(site, None, |session, path, place| {
        if is_chosen(path, &|| fingerprint(place)) {
            count += 1;
            session.accept(path, place)?;
        }
        Ok(())
    })?;
    session.save().map(|()| count)
}

/// Drops the baseline of directories whose files have just been copied to a volume.
pub fn forget<'a>(
    node: &Node,
    directories: impl IntoIterator<Item = &'a PathBuf>,
) -> io::Result<()> {
    if !dir(&node.data_dir).exists() {
        return Ok(());
    }
    let mut session = Session::open(node)?;
    for dir in directories {
        session.baseline.since.remove(dir);
    }
    session.save()
}

#[cfg(test)]
mod tests {
    use repl_testing::released::{assert_read_whole, standbys};

    use super::*;

    #[test]
    fn the_baseline_of_a_release_opens_whole() {
        for host in standbys() {
            let baseline = Session::open(&host.node).unwrap().baseline;
            assert!(baseline.since.contains_key(Path::new("/etc/asterisk")));
            let file = dir(&host.node.data_dir).join("index.json");
            assert_read_whole(&file, serde_json::to_value(baseline));
        }
    }
}
