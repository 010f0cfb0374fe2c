//! The files that settings name. A server may not notice their loss before its next start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use repl_base::system::mounts;
use repl_cluster::admin::{Advice, Code, Problem};
use repl_cluster::host::mount_table::Mount;
use serde::{Deserialize, Serialize};

use super::{Footprint, named};
use crate::files::class::{Class, Site};
use crate::files::words::{arguments, some_of, word};

/// A named file that has existed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Reference {
    pub(super) setting: PathBuf,
    /// The file's last path without links.
    pub(super) target: PathBuf,
    /// The last active host that had the file.
    pub(super) host: String,
    pub(super) is_lost: bool,
}

/// Like [`named::way_to`], and also for a sound that is named without its extension.
pub(super) fn way_to_file(table: &[Mount], path: &Path) -> Option<Vec<PathBuf>> {
    named::way_to(table, path).or_else(|| {
        named::way_to(table, path.parent()?)?;
        named::with_extensions(path).find_map(|path| named::way_to(table, &path))
    })
}

fn may_copy(site: Site<'_>, path: &Path) -> bool {
    path.is_absolute()
        && path.iter().all(|name| name != "..")
        && matches!(site.class_of(path), Class::Carried | Class::Compared)
        && !mounts::may_hang(&mounts::around_shares(), path)
        && named::is_fixed(path)
}

impl Footprint {
    fn lost(&self) -> impl Iterator<Item = (&PathBuf, &Reference)> {
        self.references.iter().filter(|(_, file)| file.is_lost)
    }

    /// Returns the paths of this standby that would replace the lost files.
    pub fn spares(&self, site: Site<'_>) -> BTreeSet<PathBuf> {
        let table = mounts::around_shares();
        let ways = self
            .lost()
            .filter_map(|(path, _)| way_to_file(&table, path));
        let paths = ways
            .flatten()
            .map(|path| site.carried_root(&path).cloned().unwrap_or(path));
        paths.filter(|path| may_copy(site, path)).collect()
    }

    /// `standby` is a host with its [`Self::spares`].
    pub(super) fn loss(
        &self,
        site: Site<'_>,
        standby: Option<(&String, &BTreeSet<PathBuf>)>,
    ) -> Option<Problem> {
        self.lost().next()?;
        let shown = self
            .lost()
            .map(|(path, file)| format!("{} (named in {})", word(path), file.setting.display()));
        let me = &site.node.name;
        let text = format!(
            "{me} no longer has {}, so the service may not work after its next start",
            some_of(shown)
        );
        let copy = standby.and_then(|(host, spares)| {
            let paths = arguments(spares.iter().filter(|path| may_copy(site, path)))?;
            let command = format!(
                "rsync -aRK --ignore-existing {paths} {}:/",
                site.node.copy_target()
            );
            Some(Advice::run(
                host,
                "or copy back this host's version, which may be older",
                command,
            ))
        });
        let remedy = "put the file back, or remove it from that setting";
        let finding = Problem::warning(Code::MissingFile, text);
        Some(finding.with([Advice::manual(me, remedy)]).with(copy))
    }
}
