//! The directories to which the service writes. Their files may be lost, but each host needs them.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use repl_base::system::mounts;
use repl_cluster::admin::{Advice, Code, Problem, Severity};
use repl_cluster::host::path_watch::PathWatch;
use serde::{Deserialize, Serialize};

use super::accounts::Account;
use super::series::is_variable;
use super::{Footprint, Reason, named};
use crate::files::class::{self, Class, Site, is_below};
use crate::files::state::{Access, Place};
use crate::files::words::{some_of, word};

const ADVISED_MAX: usize = 6;
/// systemd creates the directories that these keys of a unit name.
const UNIT_KEYS: [(&str, &str); 3] = [
    ("StateDirectory=", "/var/lib"),
    ("CacheDirectory=", "/var/cache"),
    ("LogsDirectory=", "/var/log"),
];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Directory {
    pub reason: Reason,
    /// The month of the last write, counted from 1970.
    pub(super) month: u64,
    /// The last active host on which the service could use the directory.
    pub(super) host: String,
    pub(super) access: Access,
    /// The service's accounts that can write to it there.
    pub(super) writers: BTreeSet<String>,
    /// Whether only root can change the directories above it.
    pub(super) is_fixed: bool,
}

impl Directory {
    /// Returns why the service could not write to `place`, which has no links.
    pub(super) fn fault(&self, place: &Path) -> Option<String> {
        if !Place::open(place)
            .ok()?
            .is_some_and(|dir| dir.facts.is_dir())
        {
            return Some("missing".to_owned());
        }
        let is_barred = |name: &&String| {
            let account = Account::find(name).ok().flatten();
            account.is_some_and(|own| !own.can_write(name, place))
        };
        let name = self.writers.iter().find(is_barred)?;
        Some(format!("closed to {}", word(name)))
    }

    fn advice(&self, host: &str, path: &Path) -> Advice {
        let Access {
            user,
            group,
            mode,
            acl,
        } = &self.access;
        let [user, group, dir] = [word(user), word(group), word(path)];
        let text = format!("make {dir} as it is on {}", self.host);
        // Root must not follow a link that the owner of a parent may put in the way.
        let command = match self.is_fixed && named::is_fixed(path) {
            _ if !acl.is_empty() => return Advice::manual(host, text + ", with its ACL"),
            true => format!("install -d -o {user} -g {group} -m {mode:o} {dir}"),
            false if user == "root" || path.exists() => return Advice::manual(host, text),
            false => format!("runuser -u {user} -- mkdir -p -m {mode:o} {dir}"),
        };
        Advice::run(host, text, command)
    }
}

/// Whether the operator must create this directory, because no start and no package does.
pub(super) fn is_tracked(site: Site<'_>, dir: &Path) -> bool {
    let is_of_mail = |name: &std::ffi::OsStr| class::is_mailer(&name.to_string_lossy());
    dir.is_absolute()
        && dir.parent().is_some()
        && !dir.iter().any(is_of_mail)
        && match site.class_of(dir) {
            Class::Replicated | Class::Carried => false,
            Class::Compared => true,
            Class::Local(_) => class::is_for_output(dir) || is_below(dir, &site.service.local),
        }
}

/// Returns the directories that systemd creates for a unit with this text.
pub(super) fn made_by_unit(text: &str) -> Vec<PathBuf> {
    let mut dirs = Vec::new();
    for (key, top) in UNIT_KEYS {
        let lists = text.lines().filter_map(|line| line.strip_prefix(key));
        for name in lists
            .flat_map(|list| list.split([' ', ':']))
            .filter(|name| !name.is_empty())
        {
            dirs.extend([name, "private"].map(|name| Path::new(top).join(name)));
        }
    }
    dirs
}

/// Returns `dir` without the levels that the writer may have made itself, such as one for each day.
pub(super) fn lasting_part(dir: &Path) -> &Path {
    let (mut lasting, mut above) = (Path::new("/"), None::<Place>);
    for path in Vec::from_iter(dir.ancestors()).into_iter().rev() {
        let Ok(place) = Place::directory(path) else {
            break;
        };
        let is_self_made = above.is_some_and(|above| {
            let (owner, mode) = (above.facts.uid(), above.facts.mode());
            match owner == place.facts.uid() {
                true => owner != nix::unistd::geteuid().as_raw() && owner != 0 || is_variable(path),
                false => mode & 0o022 != 0 && is_variable(path),
            }
        });
        if is_self_made {
            break;
        }
        (lasting, above) = (path, Some(place));
    }
    lasting
}

/// Names the directories that the service could not use on this host.
pub(super) fn findings(site: Site<'_>, model: &Footprint, watch: &PathWatch) -> Vec<Problem> {
    let (me, table, mut faulty) = (&site.node.name, mounts::around_shares(), Vec::new());
    for (path, dir) in &model.directories {
        let place = mounts::real(&table, path);
        if is_tracked(site, path) && is_tracked(site, &place) && !mounts::may_hang(&table, &place) {
            watch.add_file(&place);
            faulty.extend(dir.fault(&place).map(|fault| (path, dir, fault)));
        }
    }
    // A path of `local` never changes the verdict.
    let (slight, grave): (Vec<_>, Vec<_>) = faulty
        .into_iter()
        .partition(|(path, ..)| class::overlaps(path, &site.service.local));
    let mut found = Vec::new();
    for (severity, dirs) in [(Severity::Degraded, grave), (Severity::Notice, slight)] {
        let shown = dirs
            .iter()
            .map(|(path, dir, fault)| format!("{} ({}, {fault})", word(path), dir.reason));
        let text = format!(
            "on {me}, the service cannot write to the directory {}",
            some_of(shown)
        );
        let advice = dirs
            .iter()
            .take(ADVISED_MAX)
            .map(|(path, dir, _)| dir.advice(me, path));
        let finding = Problem::new(Code::MissingFile, severity, text).with(advice);
        found.extend((!dirs.is_empty()).then_some(finding));
    }
    found
}
