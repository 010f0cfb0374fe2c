//! Asks dpkg's files, or else rpm, for the installed packages and their files.

use std::collections::{BTreeMap, HashMap};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use repl_base::system::paths::settings_text;
use repl_base::system::{anchor, step};
use repl_cluster::host::lossy;

use super::class::{has_extension, is_below};
use super::state::Sum;

const DPKG_STATUS: &str = "/var/lib/dpkg/status";
const DPKG_LISTS: &str = "/var/lib/dpkg/info";
const UCF_SUMS: &str = "/var/lib/ucf/hashfile";
const RPM_DATABASE: &str = "/var/lib/rpm/rpmdb.sqlite";
/// The file that changes with each installation. rpm opens its database for writing even to read it.
pub(super) const CHANGED_FILES: [&str; 2] = [DPKG_STATUS, "/var/log/dnf.rpm.log"];
const TIMEOUT: Duration = Duration::from_secs(30);
const OWNERS_MAX: usize = 20_000;
/// The package `ca-certificates` makes these files, but does not list them.
const TRUST_FILES: [&str; 2] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted",
];

#[derive(Debug, Clone)]
pub(super) struct Owner {
    pub(super) name: String,
    /// dpkg's list of the package's files.
    list: Option<PathBuf>,
}

impl Owner {
    /// Whether a file was written after its package was installed. A package has times in whole seconds.
    fn precedes(&self, file: &Metadata) -> bool {
        self.list
            .as_deref()
            .and_then(modified)
            .is_some_and(|installed| {
                file.mtime_nsec() != 0 || file.modified().is_ok_and(|at| at > installed)
            })
    }
}

/// The answers so far. They hold until a package changes.
#[derive(Default)]
pub(super) struct Packages {
    changed_at: Option<SystemTime>,
    pub(super) versions: BTreeMap<String, String>,
    owners: HashMap<PathBuf, Option<Owner>>,
    /// Why the answers are incomplete. The next refresh then reads them all again.
    pub(super) fault: Option<String>,
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

fn has_dpkg() -> bool {
    Path::new(DPKG_STATUS).exists()
}

/// Fails if rpm does not finish. Its exit code also counts the files that belong to no package.
fn rpm(options: &[&str], paths: &[&Path]) -> io::Result<step::Ended> {
    step::attempt(
        Command::new("rpm").args(options).args(paths),
        TIMEOUT,
        &|| false,
    )
}

fn read_versions() -> io::Result<BTreeMap<String, String>> {
    if has_dpkg() {
        return Ok(installed(&lossy::read(DPKG_STATUS)?));
    } else if !Path::new(RPM_DATABASE).exists() {
        return Ok(BTreeMap::new());
    }
    let text = rpm(&["-qa", "--qf", "%{NAME}\t%{VERSION}-%{RELEASE}\n"], &[])?
        .result()
        .map_err(io::Error::other)?;
    let pairs = text.lines().filter_map(|line| line.split_once('\t'));
    Ok(pairs
        .map(|(name, version)| (name.to_owned(), version.to_owned()))
        .collect())
}

pub(super) fn install_command(names: &str) -> String {
    format!(
        "{} install -y {names}",
        if has_dpkg() { "apt-get" } else { "dnf" }
    )
}

/// Returns the distribution and its main version, such as `debian 12`.
pub(super) fn system() -> String {
    let text = settings_text("/etc/os-release");
    let value = |key| {
        text.lines()
            .find_map(|line| line.strip_prefix(key)?.trim_matches('"').split('.').next())
    };
    ["ID=", "VERSION_ID="]
        .map(|key| value(key).unwrap_or_default())
        .join(" ")
}

fn installed(status: &str) -> BTreeMap<String, String> {
    let package = |entry: &str| {
        let field = |name| entry.lines().find_map(|line| line.strip_prefix(name));
        field("Status: ").filter(|state| {
            !state.ends_with("not-installed") && !state.ends_with("config-files")
        })?;
        Some((
            field("Package: ")?.to_owned(),
            field("Version: ")?.to_owned(),
        ))
    };
    status.split("\n\n").filter_map(package).collect()
}

impl Packages {
    pub(super) fn refresh(&mut self) {
        let changed_at = modified(DPKG_STATUS.as_ref()).or_else(|| modified(RPM_DATABASE.as_ref()));
        if changed_at == self.changed_at && self.owners.len() < OWNERS_MAX && self.fault.is_none() {
            return;
        }
        match read_versions() {
            Ok(versions) => {
                *self = Self {
                    changed_at,
                    versions,
                    ..Self::default()
                }
            }
            Err(error) => self.fault = Some(format!("cannot list its packages: {error}")),
        }
    }

    /// Finds the owners of many paths in one search.
    pub(super) fn look_up<'a>(&mut self, paths: impl IntoIterator<Item = &'a PathBuf>) {
        if let Err(error) = self.find_owners(paths) {
            self.fault = Some(format!("cannot list the files of its packages: {error}"));
        }
    }

    fn find_owners<'a>(&mut self, paths: impl IntoIterator<Item = &'a PathBuf>) -> io::Result<()> {
        let new = Vec::from_iter(
            paths
                .into_iter()
                .map(PathBuf::as_path)
                .filter(|path| !self.owners.contains_key(*path)),
        );
        let mut names = BTreeMap::new();
        for &path in &new {
            let owner = is_below(path, TRUST_FILES).then(|| Owner {
                name: "ca-certificates".to_owned(),
                list: None,
            });
            self.owners.insert(path.to_owned(), owner);
            // A package may list /usr/bin/sh as /bin/sh.
            let name = path.to_str().unwrap_or_default();
            names.extend(
                name.strip_prefix("/usr")
                    .into_iter()
                    .chain([name])
                    .map(|name| (name, path)),
            );
        }
        let mut add = |file: &str, name: &str, list: Option<&PathBuf>| {
            if let Some(path) = names.get(file).filter(|_| self.versions.contains_key(name)) {
                self.owners.insert(
                    path.to_path_buf(),
                    Some(Owner {
                        name: name.to_owned(),
                        list: list.cloned(),
                    }),
                );
            }
        };
        if new.is_empty() || self.changed_at.is_none() {
        } else if has_dpkg() {
            for list in std::fs::read_dir(DPKG_LISTS)?
                .flatten()
                .map(|entry| entry.path())
                .filter(|file| has_extension(file, &["list"]))
            {
                let stem = list.file_stem().unwrap_or_default().to_string_lossy();
                let name = stem.split(':').next().unwrap_or_default();
                let files = match lossy::read(&list) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    read => read?,
                };
                files.lines().for_each(|file| add(file, name, Some(&list)));
            }
        } else {
            let owners = rpm(&["-qf", "--qf", "%{NAME}\n"], &new)?.output;
            for name in std::collections::BTreeSet::from_iter(
                owners.lines().filter(|line| !line.contains(' ')),
            ) {
                rpm(&["-ql", name], &[])?
                    .output
                    .lines()
                    .for_each(|file| add(file, name, None));
            }
        }
        Ok(())
    }

    /// Returns the result of [`Self::look_up`].
    pub(super) fn owner(&self, path: &Path) -> Option<&Owner> {
        self.owners.get(path)?.as_ref()
    }

    /// Whether a package's file has been changed since its installation.
    pub(super) fn is_changed(&self, path: &Path) -> bool {
        self.owner(path).is_some_and(|owner| {
            path.symlink_metadata()
                .is_ok_and(|file| file.is_file() && owner.precedes(&file))
        })
    }

    /// Whether a package has brought these contents for `path`.
    pub(super) fn has_shipped(&self, path: &Path, bytes: &[u8]) -> bool {
        let Some(name) = path.to_str().and_then(|name| name.strip_prefix('/')) else {
            return false;
        };
        let lists = match self.owner(path) {
            Some(Owner {
                list: Some(list), ..
            }) => settings_text(list.with_extension("md5sums")) + &settings_text(DPKG_STATUS),
            Some(_) => {
                return rpm(&["-qf", "--dump"], &[path])
                    .is_ok_and(|dump| dump.output.contains(&Sum::of(bytes).0));
            }
            None => settings_text(UCF_SUMS),
        };
        let lines = Vec::from_iter(lists.lines().filter(|line| line.contains(name)));
        !lines.is_empty()
            && md5(bytes).is_some_and(|sum| lines.iter().any(|line| line.contains(&sum)))
    }
}

fn md5(bytes: &[u8]) -> Option<String> {
    let file = rustix::fs::memfd_create("contents", rustix::fs::MemfdFlags::CLOEXEC)
        .ok()?
        .into();
    let path = anchor::path_of(&file);
    std::fs::write(&path, bytes).ok()?;
    let output = step::run(Command::new("md5sum").arg(path), TIMEOUT, &|| false)
        .result()
        .ok()?;
    output.split_whitespace().next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_could_not_be_read_is_a_fault_and_is_read_again() {
        repl_testing::alone(|| {
            let (mut packages, expected) = (Packages::default(), read_versions().unwrap());
            repl_testing::without_descriptors(|| packages.refresh());
            assert_eq!(packages.fault.is_some(), !expected.is_empty());
            packages.refresh();
            assert_eq!((packages.fault, packages.versions), (None, expected));
        });
    }
}
