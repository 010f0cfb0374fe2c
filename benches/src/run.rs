//! Schedules the systems, jobs and rounds of a comparison.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tools::cluster::Programs;

use crate::cost::{self, Counter};
use crate::error::{BenchError, io_error};
use crate::fio::{Fio, Span};
use crate::jobs::{JOBS, Job, Pattern};
use crate::lower_bound::{self, LowerBound};
use crate::pgbench;
use crate::results::{Cell, Host, Results, Round, Section};
use crate::storage::{Medium, Storage};
use crate::systems::{Running, SYSTEMS, Setup, System, await_export};

/// The time for which the lower bound is measured in each round.
const LOWER_BOUND_DURATION: Duration = Duration::from_millis(300);

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The size of every volume.
    pub volume_bytes: u64,
    /// The number of times that each system runs each job.
    pub rounds: u32,
    /// The duration of each job.
    pub span: Span,
    /// The duration of the pass that measures a job's cost.
    pub cost: Duration,
    /// Whether this is a quick run: costs are measured in the first directory only, and long jobs
    /// run only if named.
    pub cost_once: bool,
    /// The directories to run in, in order: one on a disk, and optionally one in memory.
    pub dirs: Vec<PathBuf>,
    /// The systems to run; empty for all.
    pub systems: Vec<String>,
    /// The jobs to run; empty for all.
    pub jobs: Vec<String>,
}

/// The state that all parts of a run share.
#[derive(Debug)]
pub struct Context {
    /// The tool that counts system calls.
    pub counter: Counter,
    /// Set by Ctrl-C.
    pub interrupted: Arc<AtomicBool>,
    scratch: tempfile::TempDir,
    begun: Instant,
}

impl Context {
    /// Returns a temporary directory for small files.
    #[must_use]
    pub fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    fn report(&self, text: &str) {
        eprintln!("{:6.1} s  {text}", self.begun.elapsed().as_secs_f64());
    }

    fn check(&self) -> Result<(), BenchError> {
        if self.interrupted.load(Ordering::Relaxed) {
            return Err(BenchError::Interrupted);
        }
        Ok(())
    }
}

impl Plan {
    fn has_system(&self, system: &System) -> bool {
        self.systems.is_empty() || self.systems.iter().any(|name| name == system.name)
    }

    fn jobs(&self) -> Vec<&'static Job> {
        let wanted = |job: &&Job| {
            let is_named = self.jobs.iter().any(|name| name == job.name);
            is_named || self.jobs.is_empty() && (job.seconds.is_none() || !self.cost_once)
        };
        JOBS.iter().filter(wanted).collect()
    }
}

fn is_database(job: &Job) -> bool {
    job.pattern == Pattern::Database
}

/// Runs the whole plan.
///
/// # Errors
/// Fails if fio is missing, a `repld` cluster fails, or a job fails.
pub fn run(
    plan: &Plan,
    programs: &Programs,
    interrupted: &Arc<AtomicBool>,
) -> Result<Results, BenchError> {
    let fio = Fio::find(plan.volume_bytes)?;
    // PostgreSQL runs as its own user, which needs access to the directory.
    let mut scratch = tempfile::Builder::new();
    let scratch = scratch.permissions(Permissions::from_mode(0o755)).tempdir();
    let scratch = scratch.map_err(|source| BenchError::Os {
        what: "no temporary directory",
        source,
    })?;
    let context = Context {
        counter: Counter::find(scratch.path()),
        interrupted: Arc::clone(interrupted),
        scratch,
        begun: Instant::now(),
    };
    let setup = Setup {
        programs: programs.clone(),
        volume_bytes: plan.volume_bytes,
        memory_dir: plan.dirs.get(1).cloned(),
        interrupted: Arc::clone(interrupted),
    };
    let mut results = Results::new(Host::describe(), plan, context.counter);
    let wanted: Vec<&'static System> = SYSTEMS.iter().filter(|s| plan.has_system(s)).collect();
    let (available, missing): (Vec<&System>, Vec<&System>) =
        wanted.into_iter().partition(|s| s.missing().is_none());
    for system in missing {
        let why = system.missing().unwrap_or_default();
        skip(&context, &mut results, format!("{}: {why}", system.name));
    }
    let mut jobs = plan.jobs();
    if let Some(job) = jobs.iter().find(|job| is_database(job))
        && let Some(why) = pgbench::missing(plan.volume_bytes)
    {
        skip(&context, &mut results, format!("{}: {why}", job.name));
        jobs.retain(|job| !is_database(job));
    }
    for parent in &plan.dirs {
        // Require space for all stores and journals, plus an eighth.
        let needed = available
            .iter()
            .map(|s| s.bytes(plan.volume_bytes))
            .sum::<u64>();
        match Storage::new(parent, needed + needed / 8)? {
            Ok(storage) => {
                let costs = results.sections.is_empty() || !plan.cost_once;
                let task = Task {
                    plan,
                    jobs: &jobs,
                    fio: &fio,
                    storage: &storage,
                    costs,
                };
                let (section, skipped) = measure_storage(&context, &task, (&available, &setup))?;
                for why in skipped {
                    skip(&context, &mut results, why);
                }
                results.add(section);
            }
            Err(why) => skip(&context, &mut results, why),
        }
    }
    Ok(results)
}

fn skip(context: &Context, results: &mut Results, what: String) {
    context.report(&format!("skipped: {what}"));
    results.skipped.push(what);
}

/// The work for one storage directory.
struct Task<'a> {
    plan: &'a Plan,
    jobs: &'a [&'static Job],
    fio: &'a Fio,
    storage: &'a Storage,
    /// Whether to measure the cost per operation.
    costs: bool,
}

fn measure_storage(
    context: &Context,
    task: &Task<'_>,
    (systems, setup): (&[&'static System], &Setup),
) -> Result<(Section, Vec<String>), BenchError> {
    let Task {
        plan,
        jobs,
        fio,
        storage,
        ..
    } = *task;
    let medium = storage.medium;
    context.report(&format!("{}: {}", medium.title(), storage.dir().display()));
    let flush = match medium {
        Medium::Disk => Some(storage.flush_cost(Duration::from_secs(1))?),
        Medium::Memory => None,
    };
    let has_work = |system: &&System| jobs.iter().any(|job| system.can_run(job, medium));
    let systems: Vec<&System> = systems.iter().copied().filter(has_work).collect();
    let (mut fleet, skipped) = start_all(context, storage, &systems, setup)?;
    for running in &mut fleet {
        fio.fill(&running.uri, &context.interrupted)
            .and_then(|()| running.settle())
            .map_err(|error| with_logs(error, running))?;
    }
    let mut cells: Vec<Vec<Cell>> = fleet
        .iter()
        .map(|running| {
            let cell = |job: &&'static Job| Cell::new(running.system, job, medium);
            jobs.iter().map(cell).collect()
        })
        .collect();
    let mut bound_samples = Vec::new();
    for round in 0..plan.rounds {
        let path = storage.dir().join("lone");
        let times = lower_bound::measure_writes(&path, LOWER_BOUND_DURATION);
        bound_samples.extend(times.map_err(|source| io_error("write beside", &path, source))?);
        for (number, job) in jobs.iter().enumerate() {
            let mut rates = Vec::new();
            for turn in 0..fleet.len() {
                // Rotate the order, so that each job and each round starts with a different system.
                let index = (turn + number + round as usize) % fleet.len();
                let running = &mut fleet[index];
                context.check()?;
                if !running.system.can_run(job, medium) || job.seconds.is_some() && round > 0 {
                    continue;
                }
                let mut span = plan.span;
                if let Some(seconds) = job.seconds {
                    span.run = Duration::from_secs(seconds);
                }
                let flushes = storage.device_flushes();
                let injected = running.inject_fault(storage.device().as_deref())?;
                let work = (*job, &running.uri);
                let measured = if is_database(job) {
                    let dir = context.scratch().join("pgbench");
                    pgbench::run(&dir, work, span, &context.interrupted)
                } else {
                    fio.run(work, span, round + 1, &context.interrupted)
                };
                drop(injected);
                let measured = measured.map_err(|error| with_logs(error, running))?;
                let flushed = storage.device_flushes().zip(flushes);
                running
                    .settle()
                    .map_err(|error| with_logs(error, running))?;
                rates.push((index, measured.iops));
                cells[index][number].rounds.push(Round {
                    measured,
                    device_flushes: flushed.map(|(after, before)| after - before),
                });
            }
            rates.sort_by_key(|(index, _)| *index);
            let words: Vec<String> = rates
                .iter()
                .map(|(index, iops)| format!("{} {iops:.0}", fleet[*index].system.name))
                .collect();
            if words.is_empty() {
                continue;
            }
            context.report(&format!(
                "round {} of {}, {}: {}",
                round + 1,
                plan.rounds,
                job.name,
                words.join(", ")
            ));
        }
    }
    if task.costs {
        context.report("what an operation costs");
        let healthy = |running: &Running| running.system.fault().is_none();
        let systems = fleet.iter_mut().zip(&mut cells);
        for (running, cells) in systems.filter(|(running, _)| healthy(running)) {
            let measured = jobs.iter().zip(cells).filter(|(job, _)| job.has_costs());
            for (job, cell) in measured {
                context.check()?;
                cell.costs = cost::measure(context, fio, running, job, plan.cost)
                    .map_err(|error| with_logs(error, running))?;
            }
        }
    }
    let done = cells.into_iter().flatten().filter(|c| !c.rounds.is_empty());
    let section = Section {
        medium,
        flush,
        lower_bound: LowerBound::of(bound_samples),
        cells: done.collect(),
    };
    Ok((section, skipped))
}

/// Starts all systems. Also returns the reason for each system that is skipped: a third-party
/// server that fails to start, or a system that this machine cannot run.
fn start_all(
    context: &Context,
    storage: &Storage,
    systems: &[&'static System],
    setup: &Setup,
) -> Result<(Vec<Running>, Vec<String>), BenchError> {
    let (mut fleet, mut skipped) = (Vec::new(), Vec::new());
    for system in systems {
        context.check()?;
        let started = system.start(storage.dir(), setup).and_then(|running| {
            await_export(&running)?;
            // Try the fault now, so that an unsupported fault skips the system instead of aborting
            // the run.
            running.inject_fault(storage.device().as_deref())?;
            Ok(running)
        });
        match started {
            Ok(running) => fleet.push(running),
            Err(BenchError::Interrupted) => return Err(BenchError::Interrupted),
            Err(error) if system.is_ours() && !matches!(error, BenchError::Unusable(_)) => {
                return Err(error);
            }
            Err(error) => {
                let medium = storage.medium.title();
                skipped.push(format!("{} ({medium}): {error}", system.name));
            }
        }
    }
    Ok((fleet, skipped))
}

fn with_logs(error: BenchError, running: &Running) -> BenchError {
    match error {
        BenchError::Program { program, message } => BenchError::Program {
            program: format!("{program} on {}", running.system.name),
            message: format!("{message}\n{}", running.logs()),
        },
        other => other,
    }
}
