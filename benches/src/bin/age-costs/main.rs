//! `cargo age-costs`: measures the same jobs on new and aged clusters of several sizes.
//!
//! No job depends on the age or the size, so neither may its time or its bytes.

mod jobs;
mod site;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use benches::error::BenchError;
use benches::growth::Cost;
use clap::{Parser, ValueEnum};
use integration::MIB;
use tools::cluster::Programs;
use tools::demo::watch_signals;

use self::jobs::Job;
use self::site::{Shape, Site};

/// Prints the time and the disk traffic of each job, on two hosts and a witness whose disks have
/// a cloud's limits. Exits 1 if a cost grows with the cluster's age or size. Needs root.
#[derive(Debug, Parser)]
#[command(name = "cargo age-costs --", version)]
struct Options {
    /// The jobs to run [default: all]
    #[arg(value_name = "JOB")]
    jobs: Vec<Job>,
    /// The sizes of the sparse volume
    #[arg(long, value_name = "N,N", value_delimiter = ',', default_value = "32,320", value_parser = clap::value_parser!(u64).range(1..=4096))]
    gib: Vec<u64>,
    /// The size of the journal, and of the undo file
    #[arg(long, value_name = "N", default_value_t = 1024, value_parser = clap::value_parser!(u64).range(128..=65_536))]
    journal_mib: u64,
    /// How often each job runs on each cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// The directory with repld and replctl, such as those of a release [default: a new build]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Judge only the bytes, for a machine that has other work
    #[arg(long)]
    ignore_time: bool,
}

fn main() -> ExitCode {
    match measure(Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            eprintln!("age-costs: a cost grows faster than its job; see the last column");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("age-costs: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether no cost has grown.
fn measure(mut options: Options) -> Result<bool, BenchError> {
    let interrupted = watch_signals()?;
    let programs = match &options.programs {
        Some(dir) => Programs::in_dir(dir)?,
        None => integration::build_programs()?,
    };
    let is_chosen = |job: &&Job| options.jobs.is_empty() || options.jobs.contains(job);
    let jobs = Vec::from_iter(Job::value_variants().iter().filter(is_chosen).copied());
    options.gib.sort_unstable();
    let (mut bases, mut is_flat) = (BTreeMap::new(), true);
    println!("| cluster | job | time, s | read, MiB | written, MiB | has grown |");
    println!("|---|---|--:|--:|--:|---|");
    for (is_aged, age) in [(false, "new"), (true, "aged")] {
        for gib in &options.gib {
            let shape = Shape {
                volume_bytes: gib << 30,
                journal_bytes: options.journal_mib * MIB,
                is_aged,
            };
            let mut site = Site::start(programs.clone(), shape, &interrupted)?;
            for job in &jobs {
                let rounds = job.measure(&mut site, options.rounds);
                let cost = Cost::of_rounds(rounds.inspect_err(|_| eprint!("{}", site.logs()))?);
                let mut growth = cost.growth(bases.entry(job).or_insert(cost));
                growth.retain(|part| !(options.ignore_time && *part == "time"));
                is_flat &= growth.is_empty();
                let mib = |bytes| bytes as f64 / MIB as f64;
                println!(
                    "| {age}, {gib} GiB | {} | {:.2} | {:.1} | {:.1} | {} |",
                    job.to_possible_value().expect("none is hidden").get_name(),
                    cost.time.as_secs_f64(),
                    mib(cost.traffic.read_bytes),
                    mib(cost.traffic.written_bytes),
                    growth.join(", ")
                );
            }
        }
    }
    Ok(is_flat)
}
