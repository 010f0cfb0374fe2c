//! Reads processes, with their units, open files and sockets. A process that has ended is absent,
//! and an error means "unknown".

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;
use std::{fs, io};

use procfs::process::Stat;
use repl_base::system::descriptors::{self, Target};
use repl_base::system::processes;
use repl_base::system::shortage::or_absent;
use repl_cluster::host::{bounded, clock};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::SYSTEMD_PID;

#[derive(Debug, Default)]
pub struct Process {
    pub pid: i32,
    pub name: String,
    pub program: PathBuf,
    /// The result of [`group_of`].
    pub group: String,
    /// The unit that has that group, or an empty text.
    pub unit: String,
    pub files: Vec<File>,
    /// The inodes of its sockets.
    pub sockets: BTreeSet<u64>,
    /// The numbers of its inotify descriptors.
    pub watches: Vec<i32>,
}

#[derive(Debug)]
pub struct File {
    pub(crate) descriptor: i32,
    /// The path in the namespace of the process.
    pub path: PathBuf,
    pub(crate) is_written: bool,
}

impl Process {
    /// Calls `rest` for each descriptor. Does not wait for a hung mount.
    pub(crate) fn read(pid: i32, rest: impl Fn()) -> io::Result<Option<Self>> {
        let Some(name) = or_absent(processes::read(pid, "comm"))? else {
            return Ok(None);
        };
        let program = or_absent(processes::dir(pid).join("exe").read_link())?;
        let group = group_of(pid)?.unwrap_or_default();
        let mut process = Self::new(pid, &name, program.unwrap_or_default(), group);
        descriptors::visit(pid, |number, target| {
            rest();
            process.add(number, target, || descriptors::is_written(pid, number));
        })?;
        Ok(Some(process))
    }

    pub(super) fn new(pid: i32, name: &str, program: PathBuf, group: String) -> Self {
        Self {
            pid,
            name: repl_base::text::line(name.trim_end_matches('\n')),
            program,
            unit: unit_in(&group).to_owned(),
            group,
            ..Self::default()
        }
    }

    pub(super) fn add(
        &mut self,
        descriptor: i32,
        target: Target,
        is_written: impl Fn() -> Option<bool>,
    ) {
        match target {
            Target::Path(path) => self.files.extend(is_written().map(|is_written| File {
                descriptor,
                path,
                is_written,
            })),
            Target::Socket(inode) => self.sockets.extend([inode]),
            Target::Inotify => self.watches.push(descriptor),
            Target::Other => {}
        }
    }
}

pub(crate) fn read_each(pids: impl IntoIterator<Item = i32>) -> io::Result<Vec<Process>> {
    let all = pids.into_iter();
    all.filter_map(|pid| Process::read(pid, || ()).transpose())
        .collect()
}

pub(crate) fn all_pids() -> io::Result<Vec<i32>> {
    let mut pids = Vec::new();
    for entry in fs::read_dir("/proc")? {
        pids.extend(
            entry?
                .file_name()
                .to_str()
                .and_then(|name| name.parse::<i32>().ok()),
        );
    }
    Ok(pids)
}

/// Returns the processes in these directories of control groups, and in those below them.
pub fn pids_in(groups: &[impl AsRef<Path>]) -> io::Result<Vec<i32>> {
    let mut pids = Vec::new();
    for group in groups.iter().map(AsRef::as_ref) {
        let own = or_absent(bounded::text(group.join("cgroup.procs")))?;
        pids.extend(own.unwrap_or_default().lines().flat_map(str::parse::<i32>));
        for entry in or_absent(fs::read_dir(group))?
            .into_iter()
            .flatten()
            .flatten()
        {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pids.extend(pids_in(&[entry.path()])?);
            }
        }
    }
    Ok(pids)
}

/// Returns the control group of a process, relative to the one that has all units of this host.
pub(crate) fn group_of(pid: i32) -> io::Result<Option<String>> {
    static OF_SYSTEMD: OnceLock<String> = OnceLock::new();
    let read = |pid| or_absent(processes::read(pid, "cgroup"));
    let of_systemd = match OF_SYSTEMD.get() {
        Some(known) => known,
        None => {
            read(SYSTEMD_PID).map(|text| OF_SYSTEMD.get_or_init(|| text.unwrap_or_default()))?
        }
    };
    Ok(read(pid)?.map(|own| relative_group(&own, of_systemd)))
}

/// Takes two texts of `/proc/PID/cgroup`.
pub(super) fn relative_group(own: &str, of_systemd: &str) -> String {
    fn path(text: &str) -> &str {
        let unified = text.lines().find_map(|line| line.strip_prefix("0::/"));
        let legacy = || text.split_once(":name=systemd:/")?.1.lines().next();
        unified
            .filter(|path| !path.is_empty())
            .or_else(legacy)
            .unwrap_or_default()
    }
    let root = path(of_systemd).trim_end_matches("init.scope");
    let below = Path::new(path(own)).strip_prefix(root);
    below.map_or(String::new(), |group| group.display().to_string())
}

pub(crate) fn unit_in(group: &str) -> &str {
    let name = group
        .split('/')
        .find(|name| !name.ends_with(".slice"))
        .unwrap_or_default();
    // systemd escapes a name that could be one of the kernel's files.
    name.strip_prefix('_').unwrap_or(name)
}

/// Identifies a process, also after its number has been reused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Handle {
    pub pid: i32,
    start_ticks: u64,
}

impl Handle {
    pub(crate) fn of(stat: &Stat) -> Self {
        Self {
            pid: stat.pid,
            start_ticks: stat.starttime,
        }
    }

    pub(crate) fn is_alive(self) -> bool {
        let stat = processes::stat(self.pid);
        // The other threads of a zombie still have its files and sockets open.
        stat.is_some_and(|stat| {
            Self::of(&stat) == self && (stat.state != 'Z' || stat.num_threads > 1)
        })
    }

    pub(crate) fn signal(self, signal: Signal) {
        let opened =
            Pid::from_raw(self.pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        if let Some(opened) = opened.filter(|_| self.is_alive()) {
            // The process may have ended just now.
            let _ = pidfd_send_signal(opened, signal);
        }
    }
}

/// Returns the time since the boot, rounded down like [`started_at`]. Unlike a read of
/// `/proc/uptime`, this cannot fail.
pub fn uptime() -> Duration {
    Duration::from_millis(clock::now_ms() / 10 * 10)
}

/// Returns the [`uptime`] at which a process has started.
pub fn started_at(stat: &Stat) -> Duration {
    Duration::from_millis(stat.starttime * 1000 / procfs::ticks_per_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_the_same_unit_in_each_layout_of_control_groups() {
        for (of_systemd, own, unit) in [
            (
                "0::/init.scope",
                "0::/system.slice/a.slice/a@1.service/b",
                "a@1.service",
            ),
            (
                "0::/box.service/init.scope",
                "0::/box.service/system.slice/_cpu.service",
                "cpu.service",
            ),
            (
                "1:name=systemd:/init.scope\n0::/",
                "1:name=systemd:/system.slice/a.service\n0::/",
                "a.service",
            ),
            (
                "0::/init.scope",
                "0::/machine.slice/box.scope/system.slice/a.service",
                "box.scope",
            ),
            ("0::/box/init.scope", "0::/system.slice/a.service", ""),
        ] {
            assert_eq!(unit_in(&relative_group(own, of_systemd)), unit);
        }
    }

    #[test]
    fn an_ended_process_is_absent_but_a_shortage_is_unknown() {
        repl_testing::alone(|| {
            let (own, file) = (
                std::process::id().cast_signed(),
                tempfile::NamedTempFile::new().unwrap(),
            );
            let _reader = fs::File::open(file.path()).unwrap();
            let [found] = read_each([own, i32::MAX]).unwrap().try_into().unwrap();
            let open = found
                .files
                .iter()
                .filter(|open| open.path.file_name() == file.path().file_name());
            assert_eq!(
                Vec::from_iter(open.map(|open| open.is_written)),
                [true, false]
            );
            let are_unknown = repl_testing::without_descriptors(|| {
                [
                    read_each([own]).is_err(),
                    descriptors::paths(own).is_err(),
                    pids_in(&["/"]).is_err(),
                    crate::view::sockets::all().is_err(),
                ]
            });
            assert_eq!(are_unknown, [true; 4]);
        });
    }

    #[test]
    fn the_uptime_has_the_same_origin_as_the_start_of_a_process() {
        let before = uptime();
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let stat = processes::stat(child.id().cast_signed()).unwrap();
        child.wait().unwrap();
        assert!((before..=uptime()).contains(&started_at(&stat)));
    }
}
