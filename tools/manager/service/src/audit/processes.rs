//! Adds their mounts and containers to the processes. Follows no link into a file system.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{fs, io};

use procfs::process::{self as proc, Stat, StatFlags};
use repl_base::system::processes;
use repl_base::system::shortage::{self, or_gone};
use repl_cluster::manager::config::service::Probe;

use super::super::containers::id_in;
use super::super::processes::Port;
use super::asterisk::Launch;
use super::pace::Pace;
use super::places::{Place, Table};
use crate::view;
use crate::view::processes::Handle;

#[derive(Debug, Default)]
pub(super) struct Process {
    pub(super) handle: Handle,
    pub name: String,
    /// Read only for a process with the port, because that can wait for the memory of a hung one.
    pub(super) arguments: String,
    pub program: PathBuf,
    /// The unit whose control group has the process, or an empty text.
    pub unit: String,
    /// The id of its container.
    pub(super) container: Option<String>,
    pub(super) launch: Option<Launch>,
    /// Whether the probe's requests arrive at this process.
    pub(super) has_port: bool,
    pub files: Vec<OpenFile>,
    pub(super) mounts: Rc<Table>,
}

#[derive(Debug)]
pub(super) struct OpenFile {
    /// The path in the namespace of the process.
    pub(super) path: PathBuf,
    pub(super) place: Place,
    pub(super) is_written: bool,
    /// Whether this is standard output or standard error.
    pub(super) is_output: bool,
}

/// Returns the programs that run, without systemd itself. It holds the sockets of other units.
pub(super) fn running() -> impl Iterator<Item = (proc::Process, Stat)> {
    processes::with_stats().filter(|(_, stat)| is_program(stat))
}

fn is_program(stat: &Stat) -> bool {
    stat.pid != 1 && stat.state != 'Z' && stat.flags & StatFlags::PF_KTHREAD.bits() == 0
}

pub(super) fn all(probe: Option<&Probe>, pace: &Pace) -> io::Result<Vec<Process>> {
    let port = Port::read(probe, view::sockets::bound)?;
    let namespace = |process: &str| fs::read_link(processes::dir(process).join("ns/mnt")).ok();
    let mut tables = HashMap::from([(namespace("self"), Rc::new(Table::read("self")?))]);
    let mut read = |process: proc::Process, stat: Stat, seen: view::Process| {
        let table = tables.entry(namespace(&stat.pid.to_string())).or_default();
        // A process that has just ended shows no mounts.
        if table.0.is_empty() {
            *table = match Table::read(stat.pid) {
                Err(error) if shortage::explains(&error) => return Err(error),
                read => read.unwrap_or_default().into(),
            };
        }
        let mounts = Rc::clone(table);
        let has_port = port.as_ref().is_some_and(|port| port.is_held_by(&seen));
        let lasting = seen.files.into_iter().filter(|file| {
            !file.path.starts_with("/dev") && !file.path.to_string_lossy().ends_with(" (deleted)")
        });
        let files = Vec::from_iter(lasting.filter_map(|file| {
            pace.rest_if_due();
            Some(OpenFile {
                place: place_of(stat.pid, file.descriptor, &file.path, &mounts)?,
                path: file.path,
                is_written: file.is_written,
                is_output: matches!(file.descriptor, 1 | 2),
            })
        }));
        let container = id_in(&seen.group).filter(|_| !seen.group.contains("conmon"));
        let (handle, launch) = (Handle::of(&stat), Launch::of(&process, &stat));
        let words = has_port
            .then(|| process.cmdline().ok())
            .flatten()
            .unwrap_or_default();
        Ok(Process {
            arguments: words.get(1..).unwrap_or_default().join(" "),
            handle,
            launch,
            name: seen.name,
            program: seen.program,
            unit: seen.unit,
            container: container.map(str::to_owned),
            has_port,
            files,
            mounts,
        })
    };
    let mut found = Vec::new();
    for process in proc::all_processes().map_err(io::Error::other)? {
        if let Some(process) = or_gone(process)?
            && let Some(stat) = or_gone(process.stat())?.filter(is_program)
            && let Some(seen) = view::Process::read(stat.pid, || pace.rest_if_due())?
        {
            found.push(read(process, stat, seen)?);
        }
    }
    Ok(found)
}

/// Uses the mount through which the file was opened. Its path may lead to another one by now.
fn place_of(pid: i32, fd: i32, path: &Path, mounts: &Table) -> Option<Place> {
    let id = processes::mount_id(pid, fd)?;
    Place::new(mounts.0.iter().find(|mount| mount.id == id)?, path)
}
