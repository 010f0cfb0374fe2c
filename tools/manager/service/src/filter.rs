//! The packet filter: two BPF programs on the control group of each unit, and their deadline.
//!
//! The kernel compares the deadline with its clock for each packet, so the service falls silent
//! even if no process runs. The programs are not part of the firewall, and no reload affects them.
//!
//! A socket keeps the programs of its control group after the unit has ended. Each run has a filter
//! of its own, so the next run does not release the data that a killed one has queued.

mod code;

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use data_path::reactor::bpf::{self, Direction, Name, Program, Variable};
use repl_base::system::paths;
use repl_cluster::host::bounded;
use serde::{Deserialize, Serialize};
use supervisor::Moment;

use super::groups;
use crate::Clock;

/// The file in `run_dir` with the [`Ids`] of the current run. Later versions must be able to read it.
const FILE: &str = "service-filter.json";
const DIRECTIONS: [Direction; 2] = [Direction::In, Direction::Out];
/// How long a new filter stays open for its test.
const TEST_TIME: Duration = Duration::from_secs(60);

/// The numbers by which another process opens a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ids {
    deadline: u32,
    programs: [u32; 2],
    marker: Option<u32>,
}

pub struct Filter {
    name: Name,
    deadline: Variable,
    programs: [Program; 2],
    /// Marks new sockets for the routes of `send_from_address`.
    marker: Option<Program>,
}

impl Filter {
    /// Returns a closed filter that has passed a test in this kernel.
    pub fn create(run_dir: &Path, mark: Option<u32>) -> Result<Self, String> {
        groups::root()?;
        let refused = |error| format!("the kernel refuses the packet filter: {error}");
        let name = name(run_dir);
        let deadline = Variable::create(&name).map_err(refused)?;
        let [inward, outward] = DIRECTIONS.map(|direction| {
            Program::load(&code::program(direction, &deadline), &name, direction).map_err(refused)
        });
        let marker =
            mark.map(|mark| Program::load(&code::marker(mark), &name, Direction::NewSocket));
        let filter = Self {
            name,
            deadline,
            programs: [inward?, outward?],
            marker: marker.transpose().map_err(refused)?,
        };
        // In a time namespace, the kernel's clock differs from that of this process.
        for (time, expected) in [(TEST_TIME, code::PASS), (Duration::ZERO, code::DROP)] {
            filter.open_until(Moment::now().after(time))?;
            if filter.programs[0].test(&[0; 64]).map_err(refused)? != expected.cast_unsigned() {
                return Err("the packet filter does not follow this host's clock".to_owned());
            }
        }
        Ok(filter)
    }

    pub fn open(ids: Ids, run_dir: &Path) -> io::Result<Self> {
        let name = name(run_dir);
        let program = |at: usize| Program::open(ids.programs[at], &name, DIRECTIONS[at]);
        Ok(Self {
            name,
            deadline: Variable::open(ids.deadline, &name)?,
            programs: [program(0)?, program(1)?],
            marker: ids
                .marker
                .map(|id| Program::open(id, &name, Direction::NewSocket))
                .transpose()?,
        })
    }

    pub fn ids(&self) -> Ids {
        Ids {
            deadline: self.deadline.id,
            programs: self.programs.each_ref().map(|program| program.id),
            marker: self.marker.as_ref().map(|program| program.id),
        }
    }

    /// Returns the filter that was published, if it still exists.
    pub fn find(run_dir: &Path) -> Option<Self> {
        let ids = serde_json::from_slice(&bounded::read(run_dir.join(FILE)).ok()?).ok()?;
        Self::open(ids, run_dir).ok()
    }

    /// Makes this the filter of starting units, and of the next `auto-failover`.
    pub fn publish(&self, run_dir: &Path) -> Result<(), String> {
        let file = run_dir.join(FILE);
        let write = || paths::replace(&file, serde_json::to_vec(&self.ids())?);
        write().map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    /// Undoes [`Self::publish`].
    pub fn withdraw(run_dir: &Path) {
        let _ = fs::remove_file(run_dir.join(FILE));
    }

    /// Lets packets pass before `until`. Never blocks.
    pub fn open_until(&self, until: Moment) -> Result<(), String> {
        let until_ns = u64::try_from(until.0.as_nanos()).unwrap_or(u64::MAX);
        let set = self.deadline.set(until_ns);
        set.map_err(|error| format!("cannot set the packet filter: {error}"))
    }

    pub fn close(&self) -> Result<(), String> {
        self.open_until(Moment(Duration::ZERO))
    }

    /// Attaches the filter in place of an earlier run's. Succeeds if the kernel then lists it.
    pub fn attach(&self, group: &Path) -> io::Result<()> {
        let group = File::open(group)?;
        let programs = self.programs.iter().chain(&self.marker);
        for program in programs.clone() {
            let listed = || bpf::attached(group.as_fd(), program.direction);
            if !listed()?.contains(&program.id) {
                // This also fails if the gate or the silencer has just attached it.
                let result = program.attach(group.as_fd());
                if !listed()?.contains(&program.id) {
                    return result.and(Err(io::ErrorKind::NotFound.into()));
                }
            }
        }
        detach(
            &group,
            &self.name,
            &Vec::from_iter(programs.map(|program| program.id)),
        );
        Ok(())
    }
}

/// Returns the name that tells this node's filters from those of other resources.
fn name(run_dir: &Path) -> Name {
    let parts = Vec::from_iter(run_dir.iter().map(|part| part.as_encoded_bytes()));
    let text = format!("repl_{:08x}", crc32fast::hash(&parts.join(&b'/')));
    let mut name = Name::default();
    name[..text.len()].copy_from_slice(text.as_bytes());
    name
}

/// Detaches the programs with this name, except those in `kept`.
fn detach(group: &File, name: &Name, kept: &[u32]) {
    for direction in DIRECTIONS.into_iter().chain([Direction::NewSocket]) {
        for id in bpf::attached(group.as_fd(), direction).unwrap_or_default() {
            if !kept.contains(&id)
                && let Ok(program) = Program::open(id, name, direction)
            {
                // Another process may have detached it meanwhile.
                let _ = program.detach(group.as_fd());
            }
        }
    }
}

/// Gives the unit that runs this process the filter of the current run. Without a run, frees it from
/// an earlier one's. `auto-failover` repeats a failed attachment, and reports it.
pub fn prepare_own_unit(run_dir: &Path) {
    if let Some(group) = groups::own() {
        prepare_group(&group, run_dir);
    }
}

/// Like [`prepare_own_unit`], for any control group.
pub(crate) fn prepare_group(group: &Path, run_dir: &Path) {
    if let Some(filter) = Filter::find(run_dir) {
        let _ = filter.attach(group);
    } else if let Ok(group) = File::open(group) {
        detach(&group, &name(run_dir), &[]);
    }
}

/// Frees all units from this node's filters.
pub fn remove_all(run_dir: &Path) {
    Filter::withdraw(run_dir);
    for group in groups::all().iter().flatten().flat_map(File::open) {
        detach(&group, &name(run_dir), &[]);
    }
}
