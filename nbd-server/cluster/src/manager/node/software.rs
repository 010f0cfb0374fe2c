//! Reads the versions and local files that must be equal on all hosts of a service.
//!
//! The profiles are fixed, so a query cannot make this host run a program or read another file.
//! `repld` passes each [`Question`] to its [`helper`] process.

pub mod helper;
mod versions;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use servers::{Pooled, Profile};
use sha2::{Digest, Sha256};

use crate::admin::facts::topics::Entries;
use crate::admin::facts::{Seen, encode};
use crate::host::threads::lock;
use crate::manager::admin::inventory::{self, Query, ServerTraits, Servers, Traits};
use crate::manager::config::service::ServiceConfig;
use crate::manager::host::settings;
use versions::{ServerVersions, Versions};

const LINKS_MAX: usize = 40;
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The most files that are read below one path of [`Profile::settings`].
const SETTINGS_MAX: usize = 200;
/// The most files that are listed below one path of [`Pooled::media`].
const MEDIA_MAX: usize = 50_000;
const CRONTABS: [&str; 2] = ["/var/spool/cron/crontabs", "/var/spool/cron"];
/// The settings on which any service can depend.
const COMMON_SETTINGS: &[&str] = &["/etc/odbc.ini", "/etc/odbcinst.ini"];
/// Further such files, which calls do not need.
const COMMON_HOST_SETTINGS: &[&str] = &[
    "/etc/crontab",
    "/etc/cron.d",
    "/etc/fail2ban/jail.local",
    "/etc/fail2ban/jail.d",
];

/// A request to the [`Reader`].
#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    Fact {
        list: List,
        units: Vec<String>,
        skipped: Vec<PathBuf>,
    },
    Traits(Query),
}

/// Chooses the topic of the same name.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum List {
    Files,
    HostFiles,
    Media,
    Versions,
    Servers,
}

impl Question {
    pub(crate) fn about(service: &ServiceConfig, list: List) -> Self {
        Self::Fact {
            list,
            units: service.units.clone(),
            skipped: service.uncompared_paths().cloned().collect(),
        }
    }
}

/// Answers questions in this process, and keeps the versions between them.
#[derive(Default)]
struct Reader {
    versions: Mutex<Versions>,
    servers: Mutex<ServerVersions>,
}

impl Reader {
    fn answer(&self, question: &Question) -> Seen {
        let (list, units, skipped) = match question {
            Question::Fact {
                list,
                units,
                skipped,
            } => (list, units, skipped),
            Question::Traits(query) => {
                return serde_json::to_value(traits(query)).map_err(|error| error.to_string());
            }
        };
        let scope = Scope {
            units,
            // Each installation of a driver raises this number in `odbcinst.ini`.
            noise: Some("UsageCount"),
            skipped: skipped.iter().collect(),
        };
        match list {
            List::Files => encode(scope.files(Kind::Service)),
            List::HostFiles => encode(scope.files(Kind::Host)),
            List::Media => encode(scope.media()),
            List::Versions => encode(lock(&self.versions).read(units)),
            List::Servers => encode(scope.servers(&mut lock(&self.servers))),
        }
    }
}

/// Returns the servers whose facts travel in the shared lists.
fn pooled(units: &[String]) -> impl Iterator<Item = (&'static Profile, &'static Pooled)> {
    servers::related_to(units).filter_map(|profile| Some((profile, profile.pooled.as_ref()?)))
}

/// Returns the servers whose facts travel under their names.
fn separate(units: &[String]) -> impl Iterator<Item = &'static Profile> {
    servers::among(units).filter(|profile| profile.pooled.is_none())
}

/// Returns the settings of that kind in the shared lists.
fn pooled_settings(units: &[String], kind: Kind) -> Vec<&'static str> {
    let of_kind = |of_service, of_host| match kind {
        Kind::Service => of_service,
        Kind::Host => of_host,
    };
    let common = (!units.is_empty()).then(|| of_kind(COMMON_SETTINGS, COMMON_HOST_SETTINGS));
    let own =
        pooled(units).map(|(profile, pooled)| of_kind(profile.settings, pooled.host_settings));
    common.into_iter().chain(own).flatten().copied().collect()
}

/// Returns the paths whose differences change the verdict, even if the service is not seen to use them.
#[must_use]
pub fn usual_paths(units: &[String]) -> Vec<PathBuf> {
    let mut paths = pooled_settings(units, Kind::Service);
    paths.extend(pooled(units).flat_map(|(_, pooled)| pooled.media));
    paths.extend(separate(units).flat_map(|profile| profile.settings));
    let accounts = pooled(units).filter_map(|(profile, _)| profile.job_account());
    let crontabs = accounts.flat_map(|name| CRONTABS.map(|dir| Path::new(dir).join(name)));
    paths
        .into_iter()
        .map(PathBuf::from)
        .chain(crontabs)
        .collect()
}

/// Returns the result, or else nothing, with the reason in `unknown`.
fn or_note<T: Default>(seen: Seen<T>, unknown: &mut Vec<String>) -> T {
    seen.map_err(|why| unknown.push(why)).unwrap_or_default()
}

/// Returns this host's traits for the units and accounts of the query.
pub(crate) fn traits(query: &Query) -> Traits {
    let scope = Scope {
        units: &query.units,
        skipped: Vec::new(),
        noise: None,
    };
    let mut unknown = Vec::new();
    let lists = [
        scope.files(Kind::Service),
        scope.files(Kind::Host),
        scope.media(),
    ];
    let mut files = Entries::from_iter(
        lists
            .into_iter()
            .flat_map(|seen| or_note(seen, &mut unknown)),
    );
    let users = || {
        query
            .accounts
            .iter()
            .filter(|a| a.kind == inventory::Kind::User)
    };
    files.retain(|path, _| {
        crontab_user(path.as_ref()).is_none_or(|name| users().any(|user| user.name == name))
    });
    let versions = versions::in_path(&query.units).flat_map(|seen| or_note(seen, &mut unknown));
    Traits {
        files,
        versions: versions.collect(),
        servers: or_note(scope.servers(&mut ServerVersions::default()), &mut unknown),
        unknown,
    }
}

fn crontab_user(path: &Path) -> Option<&str> {
    let is_crontab = CRONTABS
        .iter()
        .any(|dir| path.parent() == Some(dir.as_ref()));
    path.file_name()?.to_str().filter(|_| is_crontab)
}

/// Selects [`Profile::settings`] or [`Pooled::host_settings`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Service,
    Host,
}

/// The files to read.
struct Scope<'a> {
    units: &'a [String],
    /// The paths that may differ, and those on a volume, where a read could wait or delay an unmount.
    skipped: Vec<&'a PathBuf>,
    /// The start of lines that do not count. Traits keep them, because released hosts do.
    noise: Option<&'static str>,
}

/// Returns `None` for a path that is missing or has another type.
fn if_present<T>(path: &Path, result: io::Result<T>) -> Seen<Option<T>> {
    use io::ErrorKind::{NotADirectory, NotFound, Other};
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | Other) => Ok(None),
        result => result
            .map(Some)
            .map_err(|error| format!("cannot read {path:?}: {error}")),
    }
}

impl Scope<'_> {
    /// Whether `path` is skipped, or leads to such a path. Each link is checked before it is followed.
    fn skips(&self, path: &Path) -> bool {
        let (mut done, mut rest, mut links) = (PathBuf::new(), path.to_owned(), 0);
        while let Some(name) = rest.iter().next().map(PathBuf::from) {
            rest = rest.iter().skip(1).collect();
            if name == Path::new("..") {
                done.pop();
                continue;
            }
            done.push(name);
            if self.skipped.contains(&&done) || links > LINKS_MAX {
                return true;
            }
            if let Ok(target) = done.read_link() {
                done.pop();
                (rest, links) = (target.join(rest), links + 1);
            }
        }
        false
    }

    /// Returns the paths at or below `root` that are no directories, with their sizes, in a
    /// fixed order.
    fn walk(&self, root: &Path, count_max: usize) -> Seen<Vec<(PathBuf, u64)>> {
        let (mut open, mut found) = (
            Vec::from_iter((!self.skips(root)).then(|| root.to_owned())),
            Vec::new(),
        );
        while let Some(path) = open.pop() {
            if found.len() == count_max {
                return Err(format!("{root:?} has more than {count_max} files"));
            }
            match if_present(&path, path.symlink_metadata())? {
                Some(file) if file.is_dir() => {
                    let list = || {
                        fs::read_dir(&path)?
                            .map(|entry| Ok(entry?.path()))
                            .collect()
                    };
                    let mut inside: Vec<PathBuf> = if_present(&path, list())?.unwrap_or_default();
                    inside.retain(|path| !self.skipped.contains(&path));
                    inside.sort_unstable_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
                    open.extend(inside);
                }
                file => found.extend(file.map(|file| (path, file.len()))),
            }
        }
        Ok(found)
    }

    /// Returns a checksum for each file of that kind that has any settings.
    fn files(&self, kind: Kind) -> Seen<Entries> {
        let is_of_service =
            |name: &str| pooled(self.units).any(|(profile, _)| profile.job_account() == Some(name));
        let is_wanted = |name: &str| is_of_service(name) == (kind == Kind::Service);
        let mut found = self.checksums(&CRONTABS[1..])?;
        found.retain(|path, _| crontab_user(path.as_ref()).is_some_and(is_wanted));
        found.extend(self.checksums(&pooled_settings(self.units, kind))?);
        Ok(found)
    }

    /// Returns the versions and the checksums of the servers that are in no shared list.
    fn servers(&self, known: &mut ServerVersions) -> Seen<Servers> {
        let mut found = Servers::new();
        for (profile, versions) in known.read(self.units)? {
            let traits = versions.map(|versions| {
                let files = self.checksums(profile.settings);
                files.map(|files| ServerTraits { versions, files })
            });
            found.insert(profile.name.to_owned(), traits.transpose()?);
        }
        Ok(found)
    }

    fn checksums(&self, roots: &[&str]) -> Seen<Entries> {
        let mut found = Entries::new();
        for root in roots {
            for (file, _) in self.walk(root.as_ref(), SETTINGS_MAX)? {
                if !is_leftover(&file)
                    && !self.skips(&file)
                    && let Some(text) = if_present(&file, settings::read(&file, FILE_BYTES_MAX))?
                {
                    let counts =
                        |line: &&str| self.noise.is_none_or(|start| !line.starts_with(start));
                    let text = Vec::from_iter(text.lines().filter(counts)).join("\n");
                    found.extend(digest(&text).map(|sum| (file.display().to_string(), sum)));
                }
            }
        }
        Ok(found)
    }

    /// Returns a checksum for each directory of media that has any files.
    fn media(&self) -> Seen<Entries> {
        let mut found = Entries::new();
        for dir in pooled(self.units).flat_map(|(_, pooled)| pooled.media) {
            let files = self.walk(dir.as_ref(), MEDIA_MAX)?;
            let lines = Vec::from_iter(
                files
                    .iter()
                    .map(|(file, bytes)| format!("{file:?} {bytes}")),
            );
            found.extend(digest(&lines.join("\n")).map(|sum| (format!("{dir}/"), sum)));
        }
        Ok(found)
    }
}

/// Whether an editor or a package manager has left this copy, which no server reads.
fn is_leftover(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let ends = ["~", ".bak", ".orig", ".old", ".save", ".rpmnew", ".rpmsave"];
    name.starts_with('.')
        || name.contains(".dpkg-")
        || name.contains(".ucf-")
        || ends.iter().any(|end| name.ends_with(end))
}

/// Returns a checksum of the lines that have an effect, if there are any. The comments of a crontab
/// have its date.
fn digest(text: &str) -> Option<String> {
    let lines = text.lines().map(str::trim);
    let lines =
        Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with(['#', ';'])));
    let sum = Sha256::digest(lines.join("\n"));
    (!lines.is_empty()).then(|| hex::encode(&sum[..8]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_and_files_on_a_volume_are_not_compared() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        for file in [
            "etc/a.cnf",
            "etc/a.cnf~",
            "etc/a.cnf.dpkg-old",
            "etc/own/b",
            "volume/c",
            "d",
        ] {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), "a = 1").unwrap();
        }
        for (link, to) in [
            ("etc/c", "../hop/c"),
            ("hop", "volume"),
            ("etc/d", "../d"),
            ("etc/loop", "loop"),
            ("etc/e", "gone"),
        ] {
            std::os::unix::fs::symlink(to, root.join(link)).unwrap();
        }
        let skipped = ["volume", "etc/own"].map(|dir| root.join(dir));
        let scope = Scope {
            units: &[],
            noise: None,
            skipped: skipped.iter().collect(),
        };
        let found = scope
            .checksums(&[root.join("etc").to_str().unwrap()])
            .unwrap();
        let names = found.keys().map(|path| path.rsplit('/').next().unwrap());
        assert_eq!(Vec::from_iter(names), ["a.cnf", "d"]);
    }

    #[test]
    fn only_the_lines_with_an_effect_are_compared() {
        assert_eq!(digest("# Monday\n\na = 1\r\n"), digest("; Friday\n a = 1"));
        assert_ne!(digest("a = 1"), digest("a = 2"));
        assert_eq!(digest("# nothing\n"), None);
    }
}
