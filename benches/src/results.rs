//! The measurements, their medians over rounds, and the ratios between systems.
//!
//! A ratio compares two systems in the same round, a second or two apart, and the median is then
//! taken over the rounds. Background load affects both systems, so ratios are more stable than
//! absolute figures.

use nix::sys::utsname::uname;
use serde::Serialize;

use crate::cost::{Cost, Counter};
use crate::fio::Measured;
use crate::jobs::{BASELINE, HEALTHY, Job};
use crate::lower_bound::LowerBound;
use crate::run::Plan;
use crate::storage::{FlushCost, Medium};
use crate::systems::{Promise, System};

/// The result of one system running one job once.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Round {
    /// The client's measurement.
    pub measured: Measured,
    /// The disk's flushes during the job, from all processes.
    pub device_flushes: Option<u64>,
}

/// All results of one system for one job.
#[derive(Clone, PartialEq, Debug)]
pub struct Cell {
    /// The system.
    pub system: &'static System,
    /// The job.
    pub job: &'static Job,
    /// The medium that the stores are on.
    pub medium: Medium,
    /// The result of each round.
    pub rounds: Vec<Round>,
    /// The cost per operation of each process.
    pub costs: Vec<Cost>,
}

/// All results for one storage directory.
#[derive(Clone, PartialEq, Debug)]
pub struct Section {
    /// The directory's medium.
    pub medium: Medium,
    /// The disk's latencies. `None` in memory.
    pub flush: Option<FlushCost>,
    /// The lower bound for a write at depth 1.
    pub lower_bound: Option<LowerBound>,
    /// One cell for each system and job, ordered by system.
    pub cells: Vec<Cell>,
}

/// The machine on which the benchmark ran.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Host {
    kernel: String,
    cpus: usize,
    load: String,
}

/// All results of a run.
#[derive(Clone, PartialEq, Debug)]
pub struct Results {
    /// The machine.
    pub host: Host,
    /// The skipped systems, jobs and directories, each with the reason.
    pub skipped: Vec<String>,
    /// One section for each storage directory.
    pub sections: Vec<Section>,
    rounds: u32,
    seconds: f64,
    volume_bytes: u64,
    counter: Counter,
}

impl Cell {
    /// Creates a cell without measurements.
    #[must_use]
    pub fn new(system: &'static System, job: &'static Job, medium: Medium) -> Self {
        Self {
            system,
            job,
            medium,
            rounds: Vec::new(),
            costs: Vec::new(),
        }
    }

    /// Whether the acknowledged or read data survives a power cut of all machines.
    #[must_use]
    pub fn is_durable(&self) -> bool {
        let promised = self.job.flush || self.system.promise == Promise::Write;
        promised && self.medium == Medium::Disk && !self.system.is_partly_in_memory()
    }

    /// Returns the median operations per second.
    #[must_use]
    pub fn iops(&self) -> f64 {
        self.median_of(|round| Some(round.measured.iops))
            .unwrap_or(0.0)
    }

    /// Returns the operations per second of the slowest and the fastest round.
    #[must_use]
    pub fn range(&self) -> (f64, f64) {
        let all = self.rounds.iter().map(|round| round.measured.iops);
        (
            all.clone().fold(f64::INFINITY, f64::min),
            all.fold(0.0, f64::max),
        )
    }

    /// Returns the median of the rounds' mean latencies.
    #[must_use]
    pub fn mean_us(&self) -> f64 {
        self.median_of(|round| Some(round.measured.mean_us))
            .unwrap_or(0.0)
    }

    /// Returns the median of the rounds' 99th percentiles.
    #[must_use]
    pub fn p99_us(&self) -> Option<f64> {
        self.median_of(|round| round.measured.p99_us)
    }

    /// Returns the median number of disk flushes per operation.
    #[must_use]
    pub fn flushes_per_op(&self) -> Option<f64> {
        self.median_of(|round| {
            Some(round.device_flushes? as f64 / round.measured.operations.max(1) as f64)
        })
    }

    /// Sums a cost over the processes. Returns `None` unless it is known for all of them.
    #[must_use]
    pub fn sum(&self, of: impl Fn(&Cost) -> Option<f64>) -> Option<f64> {
        let all: Option<Vec<f64>> = self.costs.iter().map(of).collect();
        all.filter(|all| !all.is_empty())
            .map(|all| all.iter().sum())
    }

    fn median_of(&self, of: impl Fn(&Round) -> Option<f64>) -> Option<f64> {
        median(self.rounds.iter().filter_map(of).collect())
    }
}

impl Section {
    /// Returns the cell's throughput as a multiple of the baseline's.
    #[must_use]
    pub fn ratio(&self, cell: &Cell) -> Option<f64> {
        self.compare(cell, BASELINE, |measured| Some(measured.iops))
    }

    /// Returns the p99 latency of a cluster with a fault as a multiple of the healthy cluster's.
    #[must_use]
    pub fn p99_ratio(&self, cell: &Cell) -> Option<f64> {
        cell.system.fault()?;
        self.compare(cell, HEALTHY, |measured| measured.p99_us)
    }

    fn compare(
        &self,
        cell: &Cell,
        with: &str,
        of: impl Fn(&Measured) -> Option<f64>,
    ) -> Option<f64> {
        let base = self
            .of_job(cell.job)
            .find(|other| other.system.name == with)?;
        let pairs = cell.rounds.iter().zip(&base.rounds);
        let ratio = |(ours, base): (&Round, &Round)| {
            Some(of(&ours.measured)? / of(&base.measured)?.max(f64::MIN_POSITIVE))
        };
        median(pairs.filter_map(ratio).collect())
    }

    /// Returns the measured jobs, in order of first appearance.
    #[must_use]
    pub fn jobs(&self) -> Vec<&'static Job> {
        let mut jobs: Vec<&'static Job> = Vec::new();
        for cell in &self.cells {
            if !jobs.iter().any(|job| job.name == cell.job.name) {
                jobs.push(cell.job);
            }
        }
        jobs
    }

    /// Returns the cells of all systems for one job.
    pub fn of_job(&self, job: &Job) -> impl Iterator<Item = &Cell> {
        let name = job.name;
        self.cells.iter().filter(move |cell| cell.job.name == name)
    }
}

impl Host {
    /// Describes this machine and its current load.
    #[must_use]
    pub fn describe() -> Self {
        let kernel = uname().map_or_else(
            |_| "unknown".to_owned(),
            |name| name.release().to_string_lossy().into_owned(),
        );
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        Self {
            kernel,
            cpus: std::thread::available_parallelism().map_or(0, usize::from),
            load: load.split(' ').next().unwrap_or_default().to_owned(),
        }
    }
}

#[derive(Serialize)]
struct Json<'a> {
    host: &'a Host,
    rounds: u32,
    seconds: f64,
    volume_bytes: u64,
    baseline: &'static str,
    syscalls_counted_with: Counter,
    skipped: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<FlushCost>,
    #[serde(rename = "lone_write", skip_serializing_if = "Option::is_none")]
    lower_bound: Option<LowerBound>,
    #[serde(rename = "memory_lone_write", skip_serializing_if = "Option::is_none")]
    memory_lower_bound: Option<LowerBound>,
    runs: Vec<Run<'a>>,
    memory_runs: Vec<Run<'a>>,
}

#[derive(Serialize)]
struct Run<'a> {
    system: &'static str,
    job: &'static str,
    medium: Medium,
    iops: f64,
    iops_least: f64,
    iops_most: f64,
    mean_us: f64,
    p99_us: Option<f64>,
    durable: bool,
    copies: u32,
    ratio_to_baseline: Option<f64>,
    p99_ratio_to_healthy: Option<f64>,
    cpu_us_per_op: Option<f64>,
    syscalls_per_op: Option<f64>,
    disk_flushes_per_op: Option<f64>,
    processes: &'a [Cost],
}

impl Results {
    /// Creates results without sections.
    #[must_use]
    pub fn new(host: Host, plan: &Plan, counter: Counter) -> Self {
        Self {
            host,
            skipped: Vec::new(),
            sections: Vec::new(),
            rounds: plan.rounds,
            seconds: plan.span.run.as_secs_f64(),
            volume_bytes: plan.volume_bytes,
            counter,
        }
    }

    /// Adds the results of one storage directory.
    pub fn add(&mut self, section: Section) {
        self.sections.push(section);
    }

    /// Describes the machine and the run's parameters in one line.
    #[must_use]
    pub fn conditions(&self) -> String {
        let rounds = if self.rounds == 1 { "round" } else { "rounds" };
        format!(
            "Linux {}, {} CPUs, load {} at the start; {} {rounds} of {} s, volumes of {} MiB",
            self.host.kernel,
            self.host.cpus,
            self.host.load,
            self.rounds,
            self.seconds,
            self.volume_bytes >> 20
        )
    }

    /// Returns all results as JSON. `runs` holds the first section (the disk), and `memory_runs`
    /// the second.
    ///
    /// # Errors
    /// Fails only if serialization fails, which these types never cause.
    pub fn json(&self) -> serde_json::Result<String> {
        let lower_bound = |index: usize| self.sections.get(index)?.lower_bound;
        let runs = |index: usize| {
            let section = self.sections.get(index);
            let cells = section.map_or(&[][..], |section| &section.cells);
            cells.iter().map(move |cell| run(section, cell)).collect()
        };
        serde_json::to_string_pretty(&Json {
            host: &self.host,
            rounds: self.rounds,
            seconds: self.seconds,
            volume_bytes: self.volume_bytes,
            baseline: BASELINE,
            syscalls_counted_with: self.counter,
            skipped: &self.skipped,
            disk: self.sections.first().and_then(|section| section.flush),
            lower_bound: lower_bound(0),
            memory_lower_bound: lower_bound(1),
            runs: runs(0),
            memory_runs: runs(1),
        })
    }
}

fn run<'a>(section: Option<&Section>, cell: &'a Cell) -> Run<'a> {
    let (iops_least, iops_most) = cell.range();
    Run {
        system: cell.system.name,
        job: cell.job.name,
        medium: cell.medium,
        iops: cell.iops(),
        iops_least,
        iops_most,
        mean_us: cell.mean_us(),
        p99_us: cell.p99_us(),
        durable: cell.is_durable(),
        copies: cell.system.copies,
        ratio_to_baseline: section.and_then(|section| section.ratio(cell)),
        p99_ratio_to_healthy: section.and_then(|section| section.p99_ratio(cell)),
        cpu_us_per_op: cell.sum(|cost| Some(cost.cpu_us_per_op)),
        syscalls_per_op: cell.sum(|cost| cost.syscalls_per_op),
        disk_flushes_per_op: cell.flushes_per_op(),
        processes: &cell.costs,
    }
}

/// Returns the median, or `None` if there are no numbers.
#[must_use]
pub fn median(mut numbers: Vec<f64>) -> Option<f64> {
    numbers.sort_by(f64::total_cmp);
    let half = numbers.len() / 2;
    let upper = *numbers.get(half)?;
    if numbers.len() % 2 == 1 {
        Some(upper)
    } else {
        Some((numbers[half - 1] + upper) / 2.0)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fio::Span;
    use crate::systems::SYSTEMS;

    fn round(iops: f64) -> Round {
        let measured = Measured {
            iops,
            mean_us: 1e6 / iops,
            p99_us: Some(2e6 / iops),
            operations: 100,
        };
        let device_flushes = Some(50);
        Round {
            measured,
            device_flushes,
        }
    }

    fn cell(system: &str, job: &str, rounds: &[f64]) -> Cell {
        let system = SYSTEMS.iter().find(|s| s.name == system).unwrap();
        let mut cell = Cell::new(system, Job::named(job).unwrap(), Medium::Disk);
        cell.rounds = rounds.iter().map(|iops| round(*iops)).collect();
        cell.costs = vec![Cost {
            name: "one & only".to_owned(),
            cpu_us_per_op: 12.5,
            syscalls_per_op: None,
        }];
        cell
    }

    pub(crate) fn results() -> Results {
        let job = "randwrite-4k-qd32";
        let second = Duration::from_secs(1);
        let plan = Plan {
            volume_bytes: 1 << 20,
            rounds: 3,
            span: Span {
                run: second,
                ramp: second,
            },
            cost: second,
            cost_once: false,
            dirs: Vec::new(),
            systems: Vec::new(),
            jobs: Vec::new(),
        };
        let mut results = Results::new(Host::describe(), &plan, Counter::None);
        results.add(Section {
            medium: Medium::Disk,
            flush: None,
            lower_bound: None,
            cells: vec![
                cell("repld-3", job, &[100.0, 400.0, 10.0]),
                cell(BASELINE, job, &[50.0, 100.0, 5.0]),
                cell("nbdkit", "randwrite-4k-qd1-flush", &[7.0]),
                cell("repld-3-slow", job, &[50.0, 100.0, 10.0]),
            ],
        });
        results
    }

    #[test]
    fn a_ratio_is_taken_within_a_round() {
        let results = results();
        let section = &results.sections[0];
        assert_eq!(section.cells[0].iops(), 100.0);
        assert_eq!(section.ratio(&section.cells[0]), Some(2.0));
        assert_eq!(section.ratio(&section.cells[1]), Some(1.0));
        assert_eq!(section.ratio(&section.cells[2]), None);
        assert_eq!(section.cells[0].range(), (10.0, 400.0));
        assert_eq!(section.cells[0].flushes_per_op(), Some(0.5));
        assert_eq!(section.p99_ratio(&section.cells[3]), Some(2.0));
        assert_eq!(section.p99_ratio(&section.cells[0]), None);
    }

    #[test]
    fn only_data_that_survives_a_power_cut_is_durable() {
        let results = results();
        let durable = |n: usize| results.sections[0].cells[n].is_durable();
        assert!(durable(0) && !durable(1) && durable(2));
        let mut in_memory = results.sections[0].cells[0].clone();
        in_memory.medium = Medium::Memory;
        assert!(!in_memory.is_durable());
        assert!(!cell("repld-3-memory-store", "randwrite-4k-qd32", &[1.0]).is_durable());
    }

    #[test]
    fn the_json_has_the_keys_that_scripts_rely_on() {
        let json: serde_json::Value = serde_json::from_str(&results().json().unwrap()).unwrap();
        let first = &json["runs"][0];
        assert_eq!(first["system"], "repld-3");
        assert_eq!(first["job"], "randwrite-4k-qd32");
        assert_eq!(first["iops"], 100.0);
        assert_eq!(first["durable"], true);
        assert!(first["mean_us"].is_number());
        assert_eq!(json["memory_runs"].as_array().map(Vec::len), Some(0));
    }

    #[test]
    fn the_median_of_an_even_count_is_the_mean_of_the_middle_two() {
        assert_eq!(median(vec![3.0, 1.0]), Some(2.0));
        assert_eq!(median(Vec::new()), None);
    }
}
