//! `cargo endurance`: runs a large cluster under full load, and checks for leaks and slowdown.
//!
//! Five nodes on loopback serve 16 sparse volumes of 512 GiB. Each volume has one client that reads
//! and writes as fast as it can. The requests span the whole volume, but touch so few blocks that a
//! small disk is enough.
//!
//! Each minute the command samples throughput, latency, and each node's memory, open files and
//! journal usage. The values at the end must match those at the start.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use benches::drift::{Bound, Series};
use benches::error::{BenchError, io_error};
use benches::fio::{Fio, Measured, Span, parse, run_to_completion, timeout_of};
use benches::jobs::{Job, Pattern};
use clap::Parser;
use repl_cluster::nbd_client::Uri;
use tools::cluster::{Cluster, Spec};
use tools::demo::{scratch_dir, watch_signals};

const NODES: usize = 5;
const VOLUMES: usize = 16;
const VOLUME_BYTES: u64 = 512 << 30;
const JOURNAL_BYTES: u64 = 256 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

/// The workload of each client.
const JOB: Job = Job {
    name: "endurance",
    title: "4 KiB at random, a read for four writes, depth 4",
    pattern: Pattern::RandomWrite,
    block_bytes: 4096,
    depth: 4,
    flush: false,
    seconds: None,
};

/// Keeps five nodes with 16 volumes, 8 TiB in all, under full load. Fails if the last quarter of
/// the run differs from the first.
#[derive(Debug, Parser)]
#[command(name = "cargo endurance --", version)]
struct Options {
    /// The duration of the run, in minutes
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    minutes: u64,
    /// The sampling interval, in seconds; shortened if needed to get eight samples
    #[arg(long, value_name = "SECS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(2..=3600))]
    every: u64,
    /// The directory for the nodes' files; needs 40 GiB free at the start and uses 8 GiB
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
}

/// The sampled series, in the order of the table's columns.
struct Samples {
    writes: Series,
    p99: Series,
    /// Each node's memory, open files and journal usage.
    nodes: Vec<[Series; 3]>,
}

impl Samples {
    fn new(cluster: &Cluster) -> Self {
        let node = |node| {
            let name = cluster.name(node);
            let journal_mib = (JOURNAL_BYTES >> 20) as f64;
            [
                // The allocator alone causes fluctuations of a few MiB.
                Series::new(format!("memory of {name}, MiB"), Bound::AtMost(1.1, 8.0)),
                Series::new(format!("open files of {name}"), Bound::AtMost(1.0, 2.0)),
                // Journal usage fluctuates with the load on the disk.
                Series::new(
                    format!("journal of {name} in use, MiB"),
                    Bound::AtMost(1.25, journal_mib / 8.0),
                ),
            ]
        };
        Self {
            writes: Series::new("writes per second", Bound::AtLeast(0.8)),
            p99: Series::new("99 of 100 writes within, ms", Bound::AtMost(1.5, 0.0)),
            nodes: (0..cluster.len()).map(node).collect(),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Series> {
        [&self.writes, &self.p99]
            .into_iter()
            .chain(self.nodes.iter().flatten())
    }

    fn sample(&mut self, cluster: &Cluster) -> Result<(), BenchError> {
        for (node, series) in self.nodes.iter_mut().enumerate() {
            let journal = cluster.status(node)?.journal_used().unwrap_or_default();
            let (memory, files) = process_usage(cluster.pid(node).unwrap_or_default())?;
            let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
            for (series, value) in series.iter_mut().zip([mib(memory), files, mib(journal)]) {
                series.samples.push(value);
            }
        }
        Ok(())
    }

    /// Formats the latest samples as a table row.
    fn row(&self, begun: Instant) -> String {
        let last = |series: &Series| series.samples.last().copied().unwrap_or_default();
        let of_nodes = |which: usize| {
            let all = self
                .nodes
                .iter()
                .map(|node| format!("{:.0}", last(&node[which])));
            all.collect::<Vec<_>>().join(" ")
        };
        format!(
            "| {} | {:.0} | {:.1} | {} | {} | {} |",
            begun.elapsed().as_secs(),
            last(&self.writes),
            last(&self.p99),
            of_nodes(0),
            of_nodes(1),
            of_nodes(2),
        )
    }
}

/// Returns a process's resident memory in bytes, and its number of open files.
fn process_usage(pid: u32) -> Result<(u64, f64), BenchError> {
    let dir = PathBuf::from(format!("/proc/{pid}"));
    let entry = |what: &str| dir.join(what);
    let status = std::fs::read_to_string(entry("status"))
        .map_err(|source| io_error("read", &entry("status"), source))?;
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = memory.and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok());
    let files = std::fs::read_dir(entry("fd"))
        .map_err(|source| io_error("read", &entry("fd"), source))?
        .count();
    Ok((kib.unwrap_or_default() << 10, files as f64))
}

fn start(dir: &Path, interrupted: &Arc<AtomicBool>) -> Result<Cluster, BenchError> {
    let spec = Spec {
        nodes: (1..=NODES).map(|n| format!("pbx-{n}")).collect(),
        volumes: (1..=VOLUMES)
            .map(|n| (format!("volume-{n}"), VOLUME_BYTES))
            .collect(),
        journal_bytes: JOURNAL_BYTES,
        ..Spec::default()
    };
    let programs = integration::build_programs()?;
    let mut cluster = Cluster::new(dir, programs, spec, Arc::clone(interrupted))?;
    for node in 0..cluster.len() {
        cluster.create(node)?;
        // `create` preallocates the checksum file, 37 GiB on each node. Make it sparse, like the
        // stores.
        let path = cluster.data_dir(node).join("sums");
        let make_sparse = || {
            let file = File::options().write(true).open(&path)?;
            let bytes = file.metadata()?.len();
            file.set_len(0)?;
            file.set_len(bytes)
        };
        make_sparse().map_err(|source| io_error("make a hole of", &path, source))?;
    }
    cluster.start_all()?;
    cluster.promote(0, TIMEOUT)?;
    Ok(cluster)
}

/// Runs one client per volume for the duration `run`.
fn load(
    cluster: &Cluster,
    run: Duration,
    interrupted: &AtomicBool,
) -> Result<Measured, BenchError> {
    let mut command = Command::new("fio");
    command
        .args([
            "--ioengine=nbd",
            "--rw=randrw",
            "--rwmixread=20",
            "--norandommap",
        ])
        .args([
            format!("--bs={}", JOB.block_bytes),
            format!("--iodepth={}", JOB.depth),
        ])
        // Touch only 256 KiB of every 4 GiB.
        .args(["--zonemode=strided", "--zonerange=256k", "--zonesize=256k"])
        .args([
            format!("--zoneskip={}", (4_u64 << 30) - (256 << 10)),
            format!("--size={VOLUME_BYTES}"),
        ])
        .args([
            "--time_based".to_owned(),
            format!("--runtime={}ms", run.as_millis()),
        ])
        .args(["--thread", "--group_reporting", "--output-format=json"]);
    for number in 1..=VOLUMES {
        let name = format!("volume-{number}");
        let uri = Uri::unix(&name, cluster.nbd_socket(0));
        command.args([format!("--name={name}"), format!("--uri={uri}")]);
    }
    let span = Span {
        run,
        ramp: Duration::ZERO,
    };
    parse(
        &run_to_completion(&mut command, timeout_of(span), interrupted)?,
        &JOB,
    )
}

fn measure(options: &Options) -> Result<bool, BenchError> {
    let interrupted = watch_signals()?;
    Fio::find(VOLUME_BYTES)?;
    let dir = scratch_dir(Some(&options.dir))?;
    let cluster = start(dir.path(), &interrupted)?;
    let mut samples = Samples::new(&cluster);
    let total = Duration::from_secs(options.minutes * 60);
    let every = Duration::from_secs(options.every).min(total / 8);
    // Warm up without measuring, because the first write to each block grows the sparse store.
    load(&cluster, every.max(Duration::from_secs(60)), &interrupted)?;
    println!(
        "| second | writes per second | 99 of 100 within, ms | memory of each node, MiB | open files | journal in use, MiB |"
    );
    println!("|--:|--:|--:|---|---|---|");
    let begun = Instant::now();
    while begun.elapsed() < total {
        let measured = std::thread::scope(|scope| {
            let clients = scope.spawn(|| load(&cluster, every, &interrupted));
            // Sample in the middle of the interval, while all clients are busy.
            std::thread::sleep(every / 2);
            let sampled = samples.sample(&cluster);
            let measured = clients.join().expect("the thread does not panic");
            sampled.and(measured)
        })?;
        samples.writes.samples.push(measured.iops);
        samples
            .p99
            .samples
            .push(measured.p99_us.unwrap_or_default() / 1000.0);
        println!("{}", samples.row(begun));
    }
    println!("\n| what | first quarter | last quarter | bound | |\n|---|--:|--:|--:|---|");
    let mut is_steady = true;
    for series in samples.all() {
        let Some(drift) = series.drift() else {
            continue;
        };
        is_steady &= !drift.exceeds_limit;
        println!(
            "| {} | {:.1} | {:.1} | {:.1} | {} |",
            series.name,
            drift.first,
            drift.last,
            drift.limit,
            if drift.exceeds_limit {
                "drifts"
            } else {
                "steady"
            }
        );
    }
    Ok(is_steady)
}

fn main() -> ExitCode {
    match measure(&Options::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            eprintln!("endurance: the last quarter is not as the first");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("endurance: {error}");
            ExitCode::FAILURE
        }
    }
}
