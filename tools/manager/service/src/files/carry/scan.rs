//! Reads this host's carried files into memory.

use std::io;
use std::path::{Component, Path, PathBuf};

use repl_base::system::mounts;
use repl_cluster::admin::Problem;
use repl_cluster::host::mount_table::Mount;
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::config::service::is_host_identity;

use super::fault;
use super::install::DRAFT_PREFIX;
use crate::files::state::{Contents, Kind, Place, State, Tree};
use crate::files::store::Store;

/// The limits of one path of `carry`. Ten years of a certificate are 240 files.
const FILES_MAX: usize = 1000;
const BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
pub(super) struct Scan {
    /// The paths of `carry` that could be read. A pass leaves the others alone.
    pub(super) roots: Vec<PathBuf>,
    pub(super) files: Tree,
    pub(super) contents: Contents,
    pub(super) faults: Vec<Problem>,
}

impl Scan {
    pub(super) fn of(carry: &[PathBuf], watch: Option<&PathWatch>) -> Self {
        let (mut scan, table) = (Self::default(), mounts::read());
        for root in carry {
            let table = table.as_ref().map_err(|why| io::Error::other(why.clone()));
            match table.and_then(|table| read(root, table, watch)) {
                Ok((files, contents)) => {
                    scan.roots.push(root.clone());
                    scan.files.extend(files);
                    scan.contents.extend(contents);
                }
                Err(error) => scan
                    .faults
                    .push(fault(format!("{root:?} cannot be carried: {error}"))),
            }
        }
        scan
    }

    /// Adds the contents of stored files. The installer reports those that stay missing.
    pub(super) fn load(&mut self, store: &Store, files: &Tree) {
        for state in files.values() {
            if !self.contents.contains_key(&state.sum) {
                self.contents.extend(
                    store
                        .get(&state.sum)
                        .map(|bytes| (state.sum.clone(), bytes)),
                );
            }
        }
    }
}

/// The host's own files under such a mount are old, and would look like edits after a stop.
fn is_bound_from_volume(mount: &Mount) -> bool {
    mounts::may_be_volume(mount) && mount.root == mount.point && mount.point.parent().is_some()
}

fn is_left_out(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    is_host_identity(path) || name.starts_with(DRAFT_PREFIX)
}

fn read(root: &Path, table: &[Mount], watch: Option<&PathWatch>) -> io::Result<(Tree, Contents)> {
    let (mut open, mut files, mut contents, mut total_bytes) =
        (vec![root.to_owned()], Tree::new(), Contents::new(), 0);
    while let Some(path) = open.pop() {
        if mounts::may_hang(table, &path) {
            return Err(io::Error::other("it is on a network file system"));
        } else if mounts::holding(table, &path).is_some_and(is_bound_from_volume) {
            return Err(io::Error::other(
                "the volume's file .directories still binds it; put it back under directories, or remove it from that file",
            ));
        } else if path.to_str().is_none() {
            return Err(io::Error::other(format!("the name {path:?} is not UTF-8")));
        }
        watch.inspect(|watch| watch.add_file(&path));
        let Some(place) = Place::open(&path)?.filter(|_| !is_left_out(&path)) else {
            continue;
        };
        if place.facts.is_dir() {
            watch.inspect(|watch| watch.add_entries(&place.path()));
            for entry in place.path().read_dir()?.take(FILES_MAX) {
                open.push(path.join(entry?.file_name()));
            }
        }
        if let Some(body) = place.body()? {
            let (state, packed) = (State::of(&body, place.access()), body.pack());
            total_bytes += packed.size_bytes();
            contents.insert(state.sum.clone(), packed);
            files.insert(path, state);
        }
        if files.len() + open.len() > FILES_MAX || total_bytes > BYTES_MAX {
            return Err(io::Error::other(format!(
                "it has more than {FILES_MAX} files or {} MiB, so it belongs under directories",
                BYTES_MAX >> 20
            )));
        }
    }
    Ok((files, contents))
}

/// Returns the entries that a scan of `roots` could have found. No other path is ever installed.
pub(super) fn connected(files: Tree, roots: &[PathBuf]) -> Tree {
    let mut kept = Tree::new();
    for (path, state) in files {
        let parent = path.parent().and_then(|dir| kept.get(dir));
        if (roots.contains(&path) || parent.is_some_and(|dir| dir.kind == Kind::Directory))
            && path.components().all(|part| part != Component::ParentDir)
            && !is_left_out(&path)
        {
            kept.insert(path, state);
        }
    }
    kept
}
