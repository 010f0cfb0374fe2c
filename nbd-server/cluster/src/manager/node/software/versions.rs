//! Reads the versions of the service's programs: as installed, and as a database still runs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::libc::{EACCES, ENOENT, ENOTDIR, EPERM, ESRCH};
use servers::{OtherRelease, Profile, Program};

use super::pooled;
use crate::admin::facts::Seen;
use crate::admin::facts::topics::{Entries, NOT_INSTALLED, STILL_RUNNING};
use crate::host::lossy;
use crate::host::runner::Runner;
use crate::manager::host::account;
use crate::manager::host::service_units::ServiceUnits;
use crate::manager::host::units::{find_program, server_of, with_members};

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long versions are kept while neither a program nor [`PACKAGE_LISTS`] has changed.
const VERSION_LIFETIME: Duration = Duration::from_secs(3600);
/// A program may be a wrapper, which stays the same when its package is updated.
const PACKAGE_LISTS: [&str; 2] = ["/var/lib/dpkg/status", "/var/lib/rpm/rpmdb.sqlite"];
/// systemd creates this directory again when it reloads the units.
const GENERATED_UNITS: &str = "/run/systemd/generator";
/// Runs the program that is a command's standard input, in a process with the name `0`.
const STDIN: &str = "/proc/self/fd/0";

/// Keeps a result, so that an idle host starts no programs.
struct Known<T> {
    at: Instant,
    units: Vec<String>,
    inputs: Inputs,
    result: T,
}

/// The files on which a result depends.
#[derive(Default)]
struct Inputs {
    /// The names or paths of the programs and of the package lists, each with its stamp.
    files: Vec<(String, Stamp)>,
    /// The link `/proc/PID/exe` of each database whose program has been replaced.
    replaced: Vec<PathBuf>,
}

/// A file's inode, and the time of its last change. `None` for a missing file.
type Stamp = Option<(u64, i64, i64)>;

fn stamp(name: &str) -> Stamp {
    let file = match name.starts_with('/') {
        true => fs::metadata(name).ok()?,
        false => find_program(name)?.metadata().ok()?,
    };
    Some((file.ino(), file.ctime(), file.ctime_nsec()))
}

impl Inputs {
    fn add(&mut self, name: &str) {
        self.files.push((name.to_owned(), stamp(name)));
    }

    fn are_unchanged(&self) -> bool {
        self.files.iter().all(|(name, known)| stamp(name) == *known)
            && self.replaced.iter().all(|link| link.exists())
    }

    /// Returns the version of the program at `path` under `key`, and that of a database that still
    /// runs a former one.
    fn ask(&mut self, program: &Program, key: &str, path: &str, units: &[String]) -> Seen<Entries> {
        self.add(path);
        let mut found = Entries::from_iter(version(program, path)?.map(|v| (key.to_owned(), v)));
        let fails = |error| failure(program, path, &error);
        // A key with a path names its release, so only an update can replace that program.
        if program.rule.other_release != OtherRelease::MayDiffer
            && key == program.name
            && let Some(link) =
                replaced_server("/proc".as_ref(), program.name, units).map_err(fails)?
        {
            let runs = running_version(program.name, program.option, &link).map_err(fails)?;
            found.extend(runs.map(|runs| (format!("{key}{STILL_RUNNING}"), runs)));
            self.replaced.push(link);
        }
        Ok(found)
    }
}

fn cached<T: Clone>(
    known: &mut Option<Known<T>>,
    units: &[String],
    read: impl FnOnce(&mut Inputs) -> Seen<T>,
) -> Seen<T> {
    if let Some(known) = known
        && known.units == units
        && known.at.elapsed() < VERSION_LIFETIME
        && known.inputs.are_unchanged()
    {
        return Ok(known.result.clone());
    }
    let mut inputs = Inputs::default();
    PACKAGE_LISTS.iter().for_each(|list| inputs.add(list));
    let result = read(&mut inputs)?;
    *known = Some(Known {
        at: Instant::now(),
        units: units.to_vec(),
        inputs,
        result: result.clone(),
    });
    Ok(result)
}

/// Reads the versions in the list that the servers of 0.4.0 share.
#[derive(Default)]
pub(super) struct Versions(Option<Known<Entries>>);

impl Versions {
    pub(super) fn read(&mut self, units: &[String]) -> Seen<Entries> {
        cached(&mut self.0, units, |inputs| {
            let mut versions = Entries::new();
            for (path, program) in pooled_programs(units) {
                versions.extend(inputs.ask(program, &path, &path, units)?);
                if program.releases.is_some() {
                    versions.entry(path).or_insert(NOT_INSTALLED.to_owned());
                }
            }
            Ok(versions)
        })
    }
}

/// Returns each program of the shared list, by its name or path.
fn pooled_programs(units: &[String]) -> BTreeMap<String, &'static Program> {
    let mut found = BTreeMap::new();
    for unit in units {
        for program in pooled(std::slice::from_ref(unit)).flat_map(|(own, _)| own.programs) {
            found.extend(path_for(program, unit).map(|path| (path, program)));
        }
    }
    found
}

/// Returns the name or path of the program for `unit`, unless that only starts other units.
fn path_for(program: &Program, unit: &str) -> Option<String> {
    let Some(releases) = &program.releases else {
        return Some(program.name.to_owned());
    };
    let is_server = unit.ends_with(".service") && !Path::new(releases.directory).exists();
    let plain = is_server.then(|| program.name.to_owned());
    releases.path_for(unit).or(plain)
}

/// Returns the names and versions of the shared list's programs of which a host has only one release.
pub(super) fn in_path(units: &[String]) -> impl Iterator<Item = Seen<Option<(String, String)>>> {
    let programs = pooled_programs(units).into_iter();
    programs
        .filter(|(_, program)| program.releases.is_none())
        .map(|(name, program)| Ok(version(program, &name)?.map(|found| (name, found))))
}

/// Servers with their versions. A server has none if its unit runs another one.
type OfServers = Vec<(&'static Profile, Option<Entries>)>;

/// Reads the versions of the servers that are in no shared list.
#[derive(Default)]
pub(super) struct ServerVersions(Option<Known<OfServers>>);

impl ServerVersions {
    pub(super) fn read(&mut self, units: &[String]) -> Seen<OfServers> {
        cached(&mut self.0, units, |inputs| {
            inputs.add(GENERATED_UNITS);
            let units = with_members(units)?;
            let read = |profile| Ok((profile, of_server(profile, units.all(), inputs)?));
            outside_shared_lists(&units).map(read).collect()
        })
    }
}

/// The shared lists have only the servers of listed units, as those of released hosts do.
fn outside_shared_lists(units: &ServiceUnits) -> impl Iterator<Item = &'static Profile> {
    servers::among(units.all())
        .filter(|profile| pooled(units.listed()).all(|(shared, _)| shared.name != profile.name))
}

fn of_server(profile: &Profile, units: &[String], inputs: &mut Inputs) -> Seen<Option<Entries>> {
    let mut versions: Option<Entries> = None;
    for unit in units.iter().filter(|unit| profile.has_unit(unit)) {
        // The installed programs can decide between the servers.
        let programs = servers::candidates(unit).flat_map(|other| other.programs);
        programs.for_each(|program| inputs.add(program.name));
        let Some(server) = server_of(unit)?.filter(|own| own.profile.name == profile.name) else {
            continue;
        };
        let versions = versions.get_or_insert_default();
        for program in profile.programs {
            if let Some(key) = path_for(program, unit) {
                let started = server.started.as_deref();
                let started = started.filter(|file| file.ends_with(program.name));
                let path = started.and_then(Path::to_str).unwrap_or(&key);
                versions.extend(inputs.ask(program, &key, path, units)?);
            }
        }
    }
    Ok(versions)
}

/// Returns `/proc/PID/exe` for a process of the units whose `program` has been replaced on the disk.
fn replaced_server(proc: &Path, program: &str, units: &[String]) -> io::Result<Option<PathBuf>> {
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
    for process in fs::read_dir(proc)? {
        let link = process?.path().join("exe");
        let look = || -> io::Result<bool> {
            let groups = link.with_file_name("cgroup");
            Ok(is_replaced(link.read_link()?) && is_of_service(lossy::read(groups)?))
        };
        match look() {
            Ok(true) => return Ok(Some(link)),
            Err(error) if !is_out_of_sight(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(None)
}

/// Whether an entry of `/proc` is no process, or one that has ended or is closed to this one. A
/// container closes other users' processes for good, which must not hide the installed versions.
fn is_out_of_sight(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(ENOENT | ENOTDIR | ESRCH | EACCES | EPERM)
    )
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

fn failure(program: &Program, path: &str, error: &io::Error) -> String {
    format!("{path} {} fails: {error}", program.option)
}

/// Returns `None` if the program is missing, or prints no version.
fn version(program: &Program, path: &str) -> Seen<Option<String>> {
    let printed = match find_program(path) {
        None => Ok(None),
        Some(file) if program.hides_name => {
            File::open(file).and_then(|file| unnamed_version(path, program.option, file))
        }
        Some(_) => printed_version(
            account::command(path)
                .arg(program.option)
                .stdin(Stdio::null()),
        ),
    };
    printed.map_err(|error| failure(program, path, &error))
}

/// Asks in a process with another name, for [`Program::hides_name`].
fn unnamed_version(program: &str, option: &str, file: File) -> io::Result<Option<String>> {
    printed_version(account::command_at(program, STDIN).arg(option).stdin(file))
}

fn printed_version(command: &mut Command) -> io::Result<Option<String>> {
    let runner = Runner {
        output_bytes_max: 1024,
        ..Runner::within(VERSION_TIMEOUT)
    };
    let ended = match runner.run(command.env_remove("NOTIFY_SOCKET")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        ended => ended?.1,
    };
    if ended.status.code().is_none() {
        return Err(io::Error::other("it hangs or crashes"));
    }
    let output = String::from_utf8_lossy(&ended.stdout);
    // A program may begin with its own path, or print `v=7.0`.
    let mut words = output
        .split(|c: char| c.is_whitespace() || c == '=')
        .filter(|word| !word.starts_with('/'));
    Ok(words
        .find(|word| word.contains(|c: char| c.is_ascii_digit()))
        .map(str::to_owned))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_member_travels_under_its_name_unless_a_shared_list_has_it() {
        for (listed, member, names) in [
            ("pbx.target", "mariadb", "MariaDB"),
            ("postgresql.service", "postgresql@15-main", ""),
            ("redis.service", "redis-server", "Redis"),
        ] {
            let shown = format!("ConsistsOf={member}.service");
            let shown = crate::host::unit_properties::Properties::parse(&shown);
            let units =
                super::ServiceUnits::find(&[listed.to_owned()], |_, _| Ok(vec![shown.clone()]));
            let units = units.unwrap();
            let found = super::outside_shared_lists(&units).map(|profile| profile.name);
            assert_eq!(String::from_iter(found), names);
        }
    }

    #[test]
    fn the_question_for_the_version_does_not_look_like_a_server() {
        // This `cat` prints the name of its own process.
        let cat = std::fs::File::open("/bin/cat").unwrap();
        let name = super::unnamed_version("mariadbd", "/proc/self/comm", cat);
        assert_eq!(name.unwrap().as_deref(), Some("0"));
    }

    #[test]
    fn the_shared_list_has_the_keys_of_0_4_0() {
        for (unit, keys) in [
            (
                "postgresql@15-main",
                "/usr/lib/postgresql/15/bin/postgres psql",
            ),
            ("postgresql-16", "/usr/pgsql-16/bin/postgres psql"),
            ("freepbx", "asterisk php"),
            ("mariadb@two", "mariadbd"),
            ("mysql", "mariadbd"),
            ("redis-server", ""),
        ] {
            let found = super::pooled_programs(&[format!("{unit}.service")]);
            assert_eq!(Vec::from_iter(found.into_keys()).join(" "), keys);
        }
    }

    #[test]
    fn a_process_that_cannot_be_read_may_be_the_replaced_server() {
        let proc = tempfile::tempdir().unwrap();
        let [exe, groups] = ["7/exe", "7/cgroup"].map(|name| proc.path().join(name));
        let find = || super::replaced_server(proc.path(), "db", &["db.service".to_owned()]);
        std::fs::write(proc.path().join("uptime"), "").unwrap();
        std::fs::create_dir(proc.path().join("7")).unwrap();
        std::os::unix::fs::symlink("/bin/db (deleted)", &exe).unwrap();
        assert_eq!(find().unwrap(), None);
        std::fs::create_dir(&groups).unwrap();
        assert!(find().is_err());
        std::fs::remove_dir(&groups).unwrap();
        std::fs::write(&groups, "0::/system.slice/db.service\n").unwrap();
        assert_eq!(find().unwrap(), Some(exe));
    }
}
