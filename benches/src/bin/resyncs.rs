//! `cargo resyncs`: measures how a resync and the clients slow each other down.
//!
//! Three nodes run on loopback. The third is down while much more is written than the journals
//! hold, and then restarts. It resyncs once on an idle cluster, and once while clients commit as
//! fast as they can. The clients' latencies during the resync are compared with those just before
//! it.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use benches::error::BenchError;
use benches::results::median;
use clap::Parser;
use repl_cluster::nbd_client::{Client, ClientError, Options as ClientOptions, Uri};
use tools::cluster::{Cluster, Spec};
use tools::demo::{scratch_dir, watch_signals};

/// The timeout of every wait.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The index of the node that goes down and resyncs.
const TARGET: usize = 2;
const MIB: u64 = 1 << 20;
/// The size of each client write.
const COMMIT_BYTES: u64 = 4096;

/// Measures how a resync and the clients slow each other down.
#[derive(Debug, Parser)]
#[command(name = "cargo resyncs --", version)]
struct Options {
    /// The number of rounds
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The amount written while the node is down, in MiB
    #[arg(long, value_name = "MIB", default_value_t = 512, value_parser = clap::value_parser!(u64).range(64..=65_536))]
    mib: u64,
    /// The number of clients
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=64))]
    clients: u32,
    /// How long the clients are measured before the resync, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
}

/// A durable write: the time of its acknowledgement, and its latency.
type Commit = (Instant, Duration);

/// The clients' throughput and latency in one period.
#[derive(Clone, Copy)]
struct ClientStats {
    per_second: f64,
    median_ms: f64,
    p99_ms: f64,
}

impl ClientStats {
    fn between(from: Instant, to: Instant, commits: &[Commit]) -> Self {
        let within = commits.iter().filter(|(at, _)| *at >= from && *at < to);
        let mut took: Vec<f64> = within.map(|(_, t)| t.as_secs_f64() * 1000.0).collect();
        took.sort_by(f64::total_cmp);
        let quantile = |q: f64| {
            let at = (took.len() as f64 * q) as usize;
            took.get(at.min(took.len().saturating_sub(1)))
        };
        Self {
            per_second: took.len() as f64 / (to - from).as_secs_f64(),
            median_ms: quantile(0.5).copied().unwrap_or(f64::NAN),
            p99_ms: quantile(0.99).copied().unwrap_or(f64::NAN),
        }
    }
}

/// The results of two resyncs, one without clients and one with.
struct Round {
    idle_per_second: f64,
    loaded_per_second: f64,
    before: ClientStats,
    during: ClientStats,
}

fn connect(socket: PathBuf) -> Result<Client, ClientError> {
    let options = ClientOptions {
        idle_timeout: Some(TIMEOUT),
        ..ClientOptions::default()
    };
    Client::connect_with(&Uri::unix("data", socket), &options)
}

fn client_error(error: &ClientError) -> BenchError {
    BenchError::NotReady("repld", error.to_string())
}

/// Client threads that commit one write at a time, all over the volume, until they are stopped.
struct Clients {
    stopping: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<Vec<Commit>, ClientError>>>,
}

impl Clients {
    fn start(count: u32, socket: &std::path::Path, bytes: u64) -> Self {
        let stopping = Arc::new(AtomicBool::new(false));
        let threads = (0..u64::from(count)).map(|n| {
            let (stopping, socket) = (Arc::clone(&stopping), socket.to_owned());
            std::thread::spawn(move || {
                let mut client = connect(socket)?;
                let mut commits = Vec::new();
                let data = [n as u8; COMMIT_BYTES as usize];
                // A Weyl sequence spreads the writes evenly and rarely repeats a block.
                let mut at = n;
                while !stopping.load(Ordering::Relaxed) {
                    at = at.wrapping_add(0x9e37_79b9_7f4a_7c15);
                    let offset = (at >> 20) % (bytes / COMMIT_BYTES) * COMMIT_BYTES;
                    let began = Instant::now();
                    client.write_at(offset, &data, true)?;
                    let ended = Instant::now();
                    commits.push((ended, ended - began));
                }
                client.disconnect()?;
                Ok(commits)
            })
        });
        Self {
            threads: threads.collect(),
            stopping,
        }
    }

    fn end(self) -> Result<Vec<Commit>, BenchError> {
        self.stopping.store(true, Ordering::Relaxed);
        let mut commits = Vec::new();
        for thread in self.threads {
            let ended = thread.join().map_err(|_| BenchError::Interrupted)?;
            commits.extend(ended.map_err(|error| client_error(&error))?);
        }
        Ok(commits)
    }
}

/// Kills the node, and writes `mib` MiB without it.
fn write_without_target(cluster: &mut Cluster, mib: u64, fill: u8) -> Result<(), BenchError> {
    cluster.kill(TARGET)?;
    let write = || {
        let mut client = connect(cluster.nbd_socket(0))?;
        let data = vec![fill; MIB as usize];
        for n in 0..mib {
            client.write_at(n * MIB, &data, false)?;
        }
        client.flush()?;
        client.disconnect()
    };
    write().map(drop).map_err(|error| client_error(&error))
}

/// Restarts the node, and returns the time until it is up to date.
fn time_resync(cluster: &mut Cluster) -> Result<Duration, BenchError> {
    let began = Instant::now();
    cluster.start(TARGET)?;
    let name = cluster.name(TARGET).to_owned();
    cluster.wait_status(0, "the node has everything", TIMEOUT, |status| {
        status.peer(&name).is_some_and(|p| p.up_to_date())
    })?;
    Ok(began.elapsed())
}

fn round(cluster: &mut Cluster, options: &Options, number: u32) -> Result<Round, BenchError> {
    let fill = |n: u32| ((number * 2 + n) % 255 + 1) as u8;
    let mib = options.mib as f64;
    write_without_target(cluster, options.mib, fill(0))?;
    let idle = time_resync(cluster)?;
    write_without_target(cluster, options.mib, fill(1))?;
    let socket = cluster.nbd_socket(0);
    let clients = Clients::start(options.clients, &socket, options.mib * MIB);
    let began = Instant::now();
    std::thread::sleep(Duration::from_secs(options.seconds));
    let restarted = Instant::now();
    let loaded = time_resync(cluster);
    let finished = Instant::now();
    let commits = clients.end()?;
    Ok(Round {
        idle_per_second: mib / idle.as_secs_f64(),
        loaded_per_second: mib / loaded?.as_secs_f64(),
        before: ClientStats::between(began, restarted, &commits),
        during: ClientStats::between(restarted, finished, &commits),
    })
}

fn main() -> ExitCode {
    match measure(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("resyncs: {error}");
            ExitCode::FAILURE
        }
    }
}

fn measure(options: &Options) -> Result<(), BenchError> {
    let interrupted = watch_signals()?;
    let programs = integration::build_programs()?;
    let dir = scratch_dir(None)?;
    let spec = Spec {
        volumes: vec![("data".to_owned(), options.mib * MIB)],
        // The journal is smaller than the smallest `--mib`, so the node always needs a resync.
        journal_bytes: 32 * MIB,
        ..Spec::default()
    };
    let mut cluster = Cluster::new(dir.path(), programs, spec, interrupted)?;
    cluster.create_and_start()?;
    cluster.promote(0, TIMEOUT)?;
    let rounds: Result<Vec<_>, _> = (0..options.rounds)
        .map(|n| round(&mut cluster, options, n))
        .collect();
    let rounds = rounds?;
    let median_of =
        |of: &dyn Fn(&Round) -> f64| median(rounds.iter().map(of).collect()).unwrap_or(f64::NAN);
    let (idle, loaded) = (
        median_of(&|r| r.idle_per_second),
        median_of(&|r| r.loaded_per_second),
    );
    println!("| {} MiB, {} times | MiB/s |", options.mib, options.rounds);
    println!("|---|--:|");
    println!("| nobody else there | {idle:.0} |");
    println!(
        "| beside {} clients that commit | {loaded:.0} |",
        options.clients
    );
    println!();
    println!("| the clients | before | meanwhile | ratio, in the median |");
    println!("|---|--:|--:|--:|");
    let row = |what: &str, of: fn(&ClientStats) -> f64| {
        let before = median_of(&|r| of(&r.before));
        let during = median_of(&|r| of(&r.during));
        let ratio = median_of(&|r| of(&r.during) / of(&r.before));
        println!("| {what} | {before:.2} | {during:.2} | {ratio:.2} |");
    };
    row("commits per second", |s| s.per_second);
    row("median, ms", |s| s.median_ms);
    row("99th percentile, ms", |s| s.p99_ms);
    Ok(())
}
