//! Reads the versions of the service's programs: as installed, and as a database still runs.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};

use super::used_by;
use crate::admin::facts::Seen;
use crate::admin::facts::topics::{Entries, NOT_INSTALLED, STILL_RUNNING};
use crate::host::{account, child};

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long versions are kept while neither a program nor [`PACKAGE_LISTS`] has changed.
const VERSION_LIFETIME: Duration = Duration::from_secs(3600);
/// A program may be a wrapper, which stays the same when its package is updated.
const PACKAGE_LISTS: [&str; 2] = ["/var/lib/dpkg/status", "/var/lib/rpm/rpmdb.sqlite"];
/// Runs the program that is a command's standard input, in a process with the name `0`.
const STDIN: &str = "/proc/self/fd/0";

/// Keeps the versions, so that an idle host starts no programs.
#[derive(Default)]
pub(in crate::node) struct Versions(Option<Known>);

struct Known {
    at: Instant,
    stamps: Vec<Stamp>,
    /// The link `/proc/PID/exe` of each database whose program has been replaced.
    replaced: Vec<PathBuf>,
    versions: Entries,
}

/// A file's inode, and the time of its last change.
type Stamp = (u64, i64, i64);

impl Versions {
    pub(in crate::node) fn read(&mut self, units: &[String]) -> Seen<Entries> {
        let servers = Vec::from_iter(units.iter().filter_map(|unit| postgres_of(unit)));
        let mut programs: Vec<[&str; 2]> = used_by(units)
            .filter_map(|software| software.program)
            .collect();
        programs.extend(servers.iter().map(|server| [server.as_str(), "--version"]));
        let dirs = std::env::var_os("PATH").unwrap_or_default();
        let files = std::env::split_paths(&dirs)
            .flat_map(|dir| programs.iter().map(move |[name, _]| dir.join(name)));
        let files = files
            .chain(PACKAGE_LISTS.map(PathBuf::from))
            .flat_map(fs::metadata);
        let stamps =
            Vec::from_iter(files.map(|file| (file.ino(), file.ctime(), file.ctime_nsec())));
        if let Some(known) = &self.0
            && known.stamps == stamps
            && known.at.elapsed() < VERSION_LIFETIME
            && known.replaced.iter().all(|link| link.exists())
        {
            return Ok(known.versions.clone());
        }
        let (mut versions, mut replaced) = (Entries::new(), Vec::new());
        for [program, option] in programs {
            let fails = |error| format!("{program} {option} fails: {error}");
            let is_server = servers.iter().any(|server| server == program);
            let absent = is_server.then(|| NOT_INSTALLED.to_owned());
            let found = version(program, option).map_err(fails)?.or(absent);
            versions.extend(found.map(|found| (program.to_owned(), found)));
            if matches!(program, "mariadbd" | "postgres")
                && let Some(link) = replaced_server(program, units)
            {
                let found = running_version(program, option, &link).map_err(fails)?;
                versions.extend(found.map(|found| (format!("{program}{STILL_RUNNING}"), found)));
                replaced.push(link);
            }
        }
        let at = Instant::now();
        Ok(self
            .0
            .insert(Known {
                at,
                stamps,
                replaced,
                versions,
            })
            .versions
            .clone())
    }
}

/// Returns the server that a unit of PostgreSQL runs. A host can have several releases.
fn postgres_of(unit: &str) -> Option<String> {
    let rest = unit.strip_prefix("postgresql")?.strip_suffix(".service")?;
    let release = rest.split(['@', '-']).nth(1);
    Some(match release.filter(|word| word.parse::<f32>().is_ok()) {
        Some(release) if rest.starts_with('@') => {
            format!("/usr/lib/postgresql/{release}/bin/postgres")
        }
        Some(release) => format!("/usr/pgsql-{release}/bin/postgres"),
        // On Debian this unit only starts the others.
        None if Path::new("/usr/lib/postgresql").exists() => return None,
        None => "postgres".to_owned(),
    })
}

/// Returns `/proc/PID/exe` for a process of the units whose `program` has been replaced on the disk.
fn replaced_server(program: &str, units: &[String]) -> Option<PathBuf> {
    // dpkg renames a file before it deletes it.
    let is_replaced = |target: PathBuf| {
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(program) && name.ends_with(" (deleted)")
    };
    let is_of_service = |groups: String| {
        groups
            .split(['/', '\n'])
            .any(|name| units.iter().any(|unit| unit == name))
    };
    let mut links = fs::read_dir("/proc")
        .ok()?
        .flatten()
        .map(|process| process.path().join("exe"));
    links.find(|link| {
        link.read_link().is_ok_and(is_replaced)
            && fs::read_to_string(link.with_file_name("cgroup")).is_ok_and(is_of_service)
    })
}

/// Runs a deleted program through its descriptor, with the server's account.
fn running_version(program: &str, option: &str, link: &Path) -> io::Result<Option<String>> {
    let file = File::open(link)?;
    // Any account of the service can give that name to a program of its own.
    match account::of(program).filter(|uid| !uid.is_root()) {
        Some(uid) if file.metadata()?.uid() == 0 => {
            printed_version(account::command_as(uid, STDIN).arg(option).stdin(file))
        }
        _ => Ok(None),
    }
}

/// Returns `None` if the program is missing, or prints no version.
pub(super) fn version(program: &str, option: &str) -> io::Result<Option<String>> {
    if program != "mariadbd" {
        return printed_version(account::command(program).arg(option).stdin(Stdio::null()));
    }
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let file = std::env::split_paths(&dirs).find_map(|dir| File::open(dir.join(program)).ok());
    file.map_or(Ok(None), |file| unnamed_version(program, option, file))
}

/// MariaDB's package takes any process with the server's name for a server, and aborts its upgrade
/// if it cannot stop that one. So the process gets another name.
fn unnamed_version(program: &str, option: &str, file: File) -> io::Result<Option<String>> {
    printed_version(account::command_at(program, STDIN).arg(option).stdin(file))
}

fn printed_version(command: &mut Command) -> io::Result<Option<String>> {
    command.env_remove("NOTIFY_SOCKET");
    let mut running = match command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        running => running?,
    };
    let status = child::finish(&mut running, VERSION_TIMEOUT, || false)?;
    if status.code().is_none() {
        return Err(io::Error::other("it hangs or crashes"));
    }
    // A child of the program may keep the pipe open.
    let (mut pipe, mut bytes) = (running.stdout.expect("the output is piped"), [0; 1024]);
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    let length = pipe.read(&mut bytes)?;
    let output = String::from_utf8_lossy(&bytes[..length]);
    // A program may begin with its own path.
    let mut words = output
        .split_whitespace()
        .filter(|word| !word.starts_with('/'));
    Ok(words
        .find(|word| word.contains(|c: char| c.is_ascii_digit()))
        .map(str::to_owned))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_question_for_the_version_does_not_look_like_a_server() {
        // This `cat` prints the name of its own process.
        let cat = std::fs::File::open("/bin/cat").unwrap();
        let name = super::unnamed_version("mariadbd", "/proc/self/comm", cat);
        assert_eq!(name.unwrap().as_deref(), Some("0"));
    }

    #[test]
    fn a_unit_names_its_release_of_postgres() {
        let of = |unit| super::postgres_of(unit).unwrap_or_default();
        assert_eq!(
            of("postgresql@15-main.service"),
            "/usr/lib/postgresql/15/bin/postgres"
        );
        assert_eq!(of("postgresql-16.service"), "/usr/pgsql-16/bin/postgres");
        assert_eq!(of("mariadb.service"), "");
    }
}
