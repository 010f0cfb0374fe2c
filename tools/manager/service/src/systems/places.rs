//! Asks the servers where their data is, in the ways that their profiles list.

mod options;

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::unistd::{Uid, User};
use repl_base::system::paths::paths_in;
use repl_base::system::step;
use repl_cluster::manager::host::account;
use repl_cluster::manager::host::units::find_program;
use servers::{Profile, Source};

pub use crate::protocols::file_text;
use crate::protocols::{is_absent, postgresql};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// The host needs these directories for itself, even if a program keeps data directly in one.
const SHARED: [&str; 14] = [
    "/",
    "/etc",
    "/home",
    "/mnt",
    "/opt",
    "/root",
    "/srv",
    "/usr",
    "/usr/local",
    "/var",
    "/var/lib",
    "/var/log",
    "/var/spool",
    "/var/tmp",
];
/// No lasting data of a service is below these directories.
const VOLATILE: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/tmp"];
/// Packages install the same files below these directories on every host.
const PACKAGED: [&str; 5] = [
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/sbin",
    "/usr/share",
];

/// The directories that a server has named.
#[derive(Default)]
pub struct Named {
    pub directories: BTreeSet<PathBuf>,
    /// A sentence for each source that could not be read.
    pub unknown: Vec<String>,
}

impl Named {
    fn add(&mut self, profile: &Profile, found: Result<Vec<PathBuf>, String>) {
        let name = profile.name;
        match found {
            Ok(dirs) => self.directories.extend(dirs),
            Err(why) => self
                .unknown
                .push(format!("it is unknown where {name} keeps its data: {why}")),
        }
    }
}

/// Returns the directories in the settings. This is cheap, and sends the server no request.
pub(crate) fn configured(profile: &Profile) -> Named {
    let mut named = Named::default();
    for source in profile.places.sources {
        let text = match *source {
            Source::File(_) | Source::Options { .. } => text_of(*source),
            // PostgreSQL always has a file of its data directory open, which the audit sees.
            Source::Running(_) | Source::PostgresqlCluster => continue,
        };
        named.add(profile, text.map(|text| profile.places.parse(&text)));
    }
    named
}

/// Returns the existing directories that the server uses in these units, without links.
pub fn directories(profile: &Profile, units: &[String]) -> Named {
    let mut named = configured(profile);
    for source in profile.places.sources {
        match *source {
            Source::File(_) | Source::Options { .. } => {}
            Source::Running(command) => {
                let text = answer_if_running(command);
                named.add(profile, text.map(|text| profile.places.parse(&text)));
            }
            Source::PostgresqlCluster => {
                for unit in units.iter().filter(|unit| profile.has_unit(unit)) {
                    named.add(profile, postgresql::directories(unit, answer));
                }
            }
        }
    }
    for path in std::mem::take(&mut named.directories) {
        let real = match path.canonicalize() {
            Ok(real) => Ok(Vec::from_iter(real.is_dir().then_some(real))),
            Err(error) if is_absent(error.kind()) => continue,
            Err(error) => Err(format!("cannot read {path:?}: {error}")),
        };
        named.add(profile, real);
    }
    named
}

/// Whether the server's word is enough to replicate `dir`. Its account writes the settings, and
/// must not get a directory such as `/root/.ssh` covered on every host.
pub fn may_name(profile: &Profile, dir: &Path) -> bool {
    let account = account::of_server(profile);
    may_move(dir) && account.is_none_or(|uid| uid.is_root() || keeps_data_in(uid, dir))
}

/// Whether the account can write to `dir`, or owns a directory in it.
fn keeps_data_in(uid: Uid, dir: &Path) -> bool {
    let group = User::from_uid(uid).ok().flatten().map(|user| user.gid);
    let is_own = |found: &Metadata| found.is_dir() && found.uid() == uid.as_raw();
    let is_writable = |found: Metadata| {
        let bits = if group == Some(found.gid().into()) {
            0o020
        } else {
            0o002
        };
        is_own(&found) || found.mode() & bits != 0
    };
    dir.metadata().is_ok_and(is_writable)
        || paths_in(dir).any(|inner| inner.symlink_metadata().is_ok_and(|found| is_own(&found)))
}

fn is_below(path: &Path, roots: &[&str]) -> bool {
    roots.iter().any(|root| path.starts_with(root))
}

/// Whether a directory that a program has named may move to the volume without the operator's word.
pub(crate) fn may_move(dir: &Path) -> bool {
    !is_packaged(dir) && !is_below(dir, &VOLATILE) && !SHARED.map(Path::new).contains(&dir)
}

pub(crate) fn is_packaged(path: &Path) -> bool {
    is_below(path, &PACKAGED)
}

/// Returns the text of a source. It is empty if the file, the program or the running server is absent.
pub fn text_of(source: Source) -> Result<String, String> {
    match source {
        Source::File(file) => file_text(file),
        Source::Options { command, reads } => options::printed_by(command, reads),
        Source::Running(command) => answer_if_running(command),
        Source::PostgresqlCluster => Ok(String::new()),
    }
}

/// Returns `None` if the program is not installed, as for a unit that runs its server in a container.
fn run(command: &[&str]) -> Option<step::Ended> {
    find_program(command[0])?;
    let mut program = account::command(command[0]);
    Some(step::run(
        program.args(&command[1..]),
        ANSWER_TIMEOUT,
        &|| false,
    ))
}

fn output(command: &[&str], ended: Option<step::Ended>) -> Result<String, String> {
    let result = ended.map_or(Ok(String::new()), step::Ended::result);
    result.map_err(|why| format!("{} fails: {why}", command[0]))
}

fn answer(command: &[&str]) -> Result<String, String> {
    output(command, run(command))
}

/// A client fails if its server is stopped or wants a password, and then the settings decide. Only
/// a client that hangs or crashes is an error.
fn answer_if_running(command: &[&str]) -> Result<String, String> {
    output(
        command,
        run(command).filter(|ended| matches!(ended.code, None | Some(0))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_fails_is_unknown_unless_it_only_misses_its_server() {
        let (fails, crashes) = (["sh", "-c", "echo no; exit 1"], ["sh", "-c", "kill -9 $$"]);
        assert_eq!(answer(&fails).unwrap_err(), "sh fails: no");
        assert_eq!(answer_if_running(&fails).unwrap(), "");
        assert!(answer_if_running(&crashes).is_err());
        assert_eq!(answer(&["/not/installed"]).unwrap(), "");
    }

    #[test]
    fn the_directories_of_the_host_and_of_packages_stay() {
        assert!(may_move("/var/log/calls".as_ref()));
        for dir in ["/var/log", "/tmp/x", "/usr/share/asterisk"] {
            assert!(!may_move(dir.as_ref()), "{dir}");
        }
    }
}
