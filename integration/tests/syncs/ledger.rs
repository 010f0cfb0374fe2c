//! What a power cut could undo after a list of system calls, by the rules of POSIX.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::tracer::Call;

/// Returns the files below `root` whose contents or names are not durable after `calls`. Locks and
/// hidden files are left out, because nothing reads them after a reboot.
///
/// # Panics
/// If a file got its final name before its contents were durable.
pub(crate) fn at_risk(calls: &[Call], root: &Path) -> Vec<PathBuf> {
    let (mut contents, mut names) = (BTreeSet::new(), BTreeSet::<&PathBuf>::new());
    for call in calls {
        match call {
            Call::Change(file) => _ = contents.insert(file),
            Call::DurableWrite(_) => {}
            Call::Create(path) | Call::Remove(path) => {
                contents.remove(path);
                names.insert(path);
            }
            Call::Rename(from, to) => {
                assert!(!contents.contains(from), "{to:?} may be empty: {calls:#?}");
                contents.remove(to);
                names.extend([from, to]);
            }
            Call::Sync(path) => {
                contents.remove(path);
                names.retain(|name| name.parent() != Some(path));
            }
        }
    }
    let matters = |path: &&PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        path.starts_with(root) && !name.starts_with('.') && !name.ends_with("lock")
    };
    contents
        .union(&names)
        .copied()
        .filter(matters)
        .cloned()
        .collect()
}

/// Asserts that no change below `root` is at risk.
#[track_caller]
pub(crate) fn assert_durable(calls: &[Call], root: &Path) {
    let at_risk = at_risk(calls, root);
    assert!(at_risk.is_empty(), "{at_risk:#?} after {calls:#?}");
}

/// Returns the calls before the last one that gave `file` its name by a rename.
#[track_caller]
pub(crate) fn before_rename<'a>(calls: &'a [Call], file: &Path) -> &'a [Call] {
    let at = calls
        .iter()
        .rposition(|call| matches!(call, Call::Rename(_, to) if to == file));
    &calls[..at.unwrap_or_else(|| panic!("{file:?} is not replaced in one step: {calls:#?}"))]
}
