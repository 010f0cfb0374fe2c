//! The `cargo sim` command: runs many seeds in parallel, or one seed with a trace.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;

use crate::faults::FAULTS;
use crate::runs::{has_last_host, has_owners, has_undo, run};
use crate::world::Tally;

/// One seed in this many is run twice, to check that runs are deterministic.
const TWICE: u64 = 16;

/// Runs clusters of the replication core in virtual time, injects faults and checks every promise.
/// The last line of output is JSON.
#[derive(Parser, Debug)]
#[command(name = "cargo sim --", version)]
struct Args {
    /// Run seeds for S seconds
    #[arg(long, value_name = "S", conflicts_with_all = ["seeds", "seed"])]
    seconds: Option<u64>,
    /// Run N seeds
    #[arg(long, value_name = "N", conflicts_with = "seed")]
    seeds: Option<u64>,
    /// The first seed [default: derived from the current time]
    #[arg(long, value_name = "X")]
    from: Option<u64>,
    /// Run this seed twice, and compare the two runs
    #[arg(long, value_name = "X")]
    seed: Option<u64>,
    /// Skip the seeds whose runs have no owners of write leases
    #[arg(long, conflicts_with = "seed")]
    owners: bool,
    /// Skip the seeds whose runs have no undo file
    #[arg(long)]
    undo: bool,
    /// Skip the seeds whose runs lack the setting continue_alone
    #[arg(long)]
    last_host: bool,
    /// Run the supervisor of auto-failover beside each core, with a modelled service
    #[arg(long, conflicts_with_all = ["owners", "undo", "last_host"])]
    service: bool,
    /// Print every event of the run
    #[arg(long, requires = "seed")]
    trace: bool,
    /// The number of runs in parallel [default: one per core]
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
    /// Plant all bugs in the core or the supervisor, or only these, and check that each one is found
    #[cfg(feature = "planted")]
    #[arg(long, value_name = "BUG", num_args = 0.., conflicts_with_all = ["seconds", "seed"])]
    planted: Option<Vec<String>>,
    /// Plant only the bugs that are found quickly
    #[cfg(feature = "planted")]
    #[arg(long, conflicts_with_all = ["seconds", "seed", "planted", "service"])]
    planted_sample: bool,
}

/// The kind of run that a seed stands for.
#[derive(Clone, Copy)]
enum Mode {
    Storage,
    Service,
}

impl Args {
    fn mode(&self) -> Mode {
        if self.service {
            Mode::Service
        } else {
            Mode::Storage
        }
    }

    fn threads(&self) -> usize {
        self.threads
            .unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
    }
}

/// The statistics and the failures of all runs.
#[derive(Default)]
struct Totals {
    seeds: u64,
    sum: Tally,
    failures: Vec<String>,
}

#[derive(serde::Serialize)]
struct Summary {
    seeds: u64,
    operations: u64,
    faults: u64,
    failures: u64,
    promotions: u64,
    writes_acknowledged: u64,
    reads_checked: u64,
    points_checked: u64,
    seeds_per_second: f64,
    virtual_seconds: u64,
    /// A hash of all outputs of the nodes. A change that keeps the core's behaviour keeps this
    /// hash.
    hash: String,
}

/// Runs the command and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    let args = Args::parse();
    let started = Instant::now();
    let totals = proof(&args).unwrap_or_else(|| match args.seed {
        Some(seed) => one(args.mode(), seed, args.trace),
        None => many(&args, started),
    });
    let seconds = started.elapsed().as_secs_f64();
    let sum = totals.sum;
    let summary = Summary {
        seeds: totals.seeds,
        operations: sum.operations,
        faults: sum.faults.values().sum(),
        failures: totals.failures.len() as u64,
        promotions: sum.promotions,
        writes_acknowledged: sum.writes,
        reads_checked: sum.reads,
        points_checked: sum.undo.points,
        seeds_per_second: (totals.seeds as f64 / seconds * 10.0).round() / 10.0,
        virtual_seconds: sum.time_ns / 1_000_000_000,
        hash: format!("{:016x}", sum.hash),
    };
    for failure in &totals.failures {
        println!("{failure}");
    }
    match args.mode() {
        Mode::Storage => print_storage(&sum),
        Mode::Service => print_service(&sum),
    }
    println!(
        "{} seeds in {seconds:.1} s ({:.1} a second): {} faults, {} promotions, {} operations of clients, {} writes acknowledged and checked, {} reads checked, {} failures",
        summary.seeds,
        summary.seeds_per_second,
        summary.faults,
        summary.promotions,
        summary.operations,
        summary.writes_acknowledged,
        summary.reads_checked,
        summary.failures,
    );
    println!("{}", serde_json::to_string(&summary).unwrap_or_default());
    if totals.failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn print_service(sum: &Tally) {
    let kinds = Vec::from_iter(
        sum.faults
            .iter()
            .map(|(name, count)| format!("{name} {count}")),
    );
    println!("faults: {}", kinds.join(", "));
}

fn print_storage(sum: &Tally) {
    let count = |name| Some(format!("{name} {}", sum.faults.get(name)?));
    let kinds: Vec<_> = FAULTS.iter().filter_map(|f| count(f.name)).collect();
    println!("faults: {}", kinds.join(", "));
    println!(
        "{} resyncs in {} runs, {} of them in place; runs that ended early: {} after an unrecoverable loss, {} after a majority forked or was wiped",
        sum.resyncs, sum.resync_runs, sum.in_place, sum.unrecoverable, sum.stuck
    );
    println!(
        "{} verifications finished, {} found nothing wrong",
        sum.verified, sum.clean
    );
    println!(
        "{} runs with owners: {} write leases granted, {} claims accepted, {} refused for good; {} reservations granted",
        sum.owner_runs, sum.write_leases, sum.claims_accepted, sum.claims_refused, sum.reservations
    );
    println!(
        "{} runs in which a Primary served without votes",
        sum.exempt_runs
    );
    println!(
        "{} runs with undo: {} points and {} of their blocks checked, {} reads failed with a cause, {} files found erased, {} rewinds begun",
        sum.undo_runs,
        sum.undo.points,
        sum.undo.blocks,
        sum.undo.errors,
        sum.undo.erased_files,
        sum.undo.rewinds
    );
}

fn commit() -> String {
    let git = Command::new("git")
        .args(["describe", "--always", "--dirty"])
        .output();
    match git {
        Ok(out) if out.status.success() => String::from_utf8_lossy(&out.stdout).trim().to_owned(),
        _ => "unknown".into(),
    }
}

fn failure(mode: Mode, seed: u64, why: &str) -> String {
    let commit = commit();
    let flag = match mode {
        Mode::Storage => "",
        Mode::Service => " --service",
    };
    format!(
        "seed {seed} failed: {why}\n  on commit {commit}; to replay it with a trace: cargo sim --{flag} --seed {seed} --trace"
    )
}

/// Runs one seed. Returns its statistics, or the message of its panic.
fn attempt(mode: Mode, seed: u64, trace: bool) -> Result<Tally, String> {
    let run = match mode {
        Mode::Storage => run,
        Mode::Service => crate::service::run,
    };
    catch_unwind(AssertUnwindSafe(|| run(seed, trace))).map_err(|panic| {
        panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()))
            .unwrap_or_else(|| "a panic without a message".into())
    })
}

#[cfg(not(feature = "planted"))]
fn proof(_: &Args) -> Option<Totals> {
    None
}

/// Searches for planted bugs, if the arguments request that.
#[cfg(feature = "planted")]
fn proof(args: &Args) -> Option<Totals> {
    use crate::planted::{Which, prove};
    let which = match &args.planted {
        Some(names) if names.is_empty() => Which::All,
        Some(names) => Which::Named(names),
        None if args.planted_sample => Which::Sample,
        None => return None,
    };
    std::panic::set_hook(Box::new(|_| {}));
    if let Some(names) = args.planted.as_ref().filter(|_| args.service) {
        let mut seeds = 0;
        let failures = crate::service::planted::prove(names, |seed| {
            seeds += 1;
            attempt(Mode::Service, seed, false)
        });
        return Some(Totals {
            seeds,
            failures,
            ..Totals::default()
        });
    }
    let attempt = |seed, trace| attempt(Mode::Storage, seed, trace);
    let proof = prove(which, args.from, args.seeds, args.threads(), attempt);
    Some(Totals {
        seeds: proof.seeds,
        sum: proof.sum,
        failures: proof.failures,
    })
}

fn twice(mode: Mode, seed: u64, first: &Tally) -> Result<(), String> {
    let second = attempt(mode, seed, false)?;
    if second == *first {
        Ok(())
    } else {
        Err(format!(
            "not the same when run twice: {first:?}, then {second:?}"
        ))
    }
}

fn one(mode: Mode, seed: u64, trace: bool) -> Totals {
    let mut totals = Totals {
        seeds: 1,
        ..Totals::default()
    };
    match attempt(mode, seed, trace).and_then(|tally| twice(mode, seed, &tally).map(|()| tally)) {
        Ok(tally) => {
            println!("seed {seed}: {tally:?}");
            totals.sum = tally;
        }
        Err(why) => totals.failures.push(failure(mode, seed, &why)),
    }
    totals
}

fn many(args: &Args, started: Instant) -> Totals {
    // Each failure is reported with its seed, so the panic messages are not needed.
    std::panic::set_hook(Box::new(|_| {}));
    let from = args.from.unwrap_or_else(|| {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        now.map_or(0, |d| d.as_secs() * 1_000_000)
    });
    let count = args.seeds.unwrap_or(if args.seconds.is_some() {
        u64::MAX
    } else {
        1000
    });
    let limit = args.seconds.map(Duration::from_secs);
    let (mode, threads) = (args.mode(), args.threads());
    let seeds = (0..).map(|index| from.wrapping_add(index));
    let seeds = seeds.filter(|&seed| !args.undo || has_undo(seed));
    let seeds = seeds.filter(|&seed| !args.last_host || has_last_host(seed));
    let seeds = Mutex::new((0_u64..).zip(seeds.filter(|&seed| !args.owners || has_owners(seed))));
    let stop = AtomicBool::new(false);
    let totals = Mutex::new(Totals::default());
    println!("seeds from {from} on, {threads} at a time");
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let next = seeds.lock().ok().and_then(|mut seeds| seeds.next());
                    let Some((index, seed)) = next else { return };
                    if index >= count
                        || stop.load(Ordering::Relaxed)
                        || limit.is_some_and(|l| started.elapsed() >= l)
                    {
                        return;
                    }
                    let result = attempt(mode, seed, false).and_then(|tally| {
                        if index.is_multiple_of(TWICE) {
                            twice(mode, seed, &tally)?;
                        }
                        Ok(tally)
                    });
                    let mut totals = totals
                        .lock()
                        .unwrap_or_else(std::sync::PoisonError::into_inner);
                    totals.seeds += 1;
                    match result {
                        Ok(tally) => totals.sum += tally,
                        Err(why) => {
                            println!("seed {seed} failed");
                            totals.failures.push(failure(mode, seed, &why));
                            if totals.failures.len() >= 100 {
                                stop.store(true, Ordering::Relaxed);
                            }
                        }
                    }
                }
            });
        }
    });
    totals
        .into_inner()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
