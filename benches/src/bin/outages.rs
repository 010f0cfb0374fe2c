//! `cargo outages`: measures how long clients wait after the Primary is lost, without a cluster
//! manager.
//!
//! Three nodes run on loopback. In each round the Primary is killed or frozen, and another node is
//! promoted. The outage ends when that node acknowledges a durable write. The lease is the lower
//! bound, unless the old Primary is known to have exited.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use benches::error::{BenchError, io_error};
use benches::results::median;
use clap::Parser;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_cluster::nbd_client::{Client, Options as ClientOptions, Uri};
use tools::cluster::{Cluster, Spec};
use tools::demo::{scratch_dir, watch_signals};

/// The timeout of every wait.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Times outages without a cluster manager: from the loss of the Primary until another node
/// acknowledges a durable write.
#[derive(Debug, Parser)]
#[command(name = "cargo outages --", version)]
struct Options {
    /// The number of outages for each failover method and kind of loss
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// The lease, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(200..=60_000))]
    lease_ms: u32,
}

/// The mechanism that promotes another node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    /// `repl-fence failover`, run on a surviving node immediately after the loss.
    Fence,
    /// `replctl auto-failover` on each node.
    Auto,
}

/// The way in which the Primary is lost.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// `repld` is killed, but `replctl auto-failover` on its host keeps running.
    Killed,
    /// `repld` and `replctl auto-failover` are both killed, as if the host had failed.
    Host,
    Frozen,
}

impl Loss {
    const ALL: [Self; 3] = [Self::Killed, Self::Host, Self::Frozen];

    const fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Host => "lost with its host",
            Self::Frozen => "frozen",
        }
    }
}

/// A cluster that gets a new Primary after each loss.
struct FailoverCluster {
    cluster: Cluster,
    primary: usize,
    method: Method,
    supervisors: Vec<Child>,
    repl_fence: PathBuf,
}

impl FailoverCluster {
    fn start(
        method: Method,
        lease_ms: u32,
        dir: &Path,
        interrupted: &Arc<AtomicBool>,
    ) -> Result<Self, BenchError> {
        let programs = integration::build_programs()?;
        let repl_fence = programs.repld.with_file_name("repl-fence");
        let service = dir.join("service");
        std::fs::write(&service, "#!/bin/sh\nexec sleep infinity\n")
            .and_then(|()| std::fs::set_permissions(&service, Permissions::from_mode(0o755)))
            .map_err(|source| io_error("write", &service, source))?;
        let spec = Spec {
            volumes: vec![("data".to_owned(), 16 << 20)],
            journal_bytes: 16 << 20,
            policy: format!("lease_ms = {lease_ms}\n"),
            more: format!("\n[failover]\ncommand = \"{}\"\n", service.display()),
            ..Spec::default()
        };
        let mut cluster = Cluster::new(dir, programs, spec, Arc::clone(interrupted))?;
        cluster.create_and_start()?;
        cluster.promote(0, TIMEOUT)?;
        let mut this = Self {
            cluster,
            primary: 0,
            method,
            supervisors: Vec::new(),
            repl_fence,
        };
        if method == Method::Auto {
            for node in 0..this.cluster.len() {
                let supervisor = this.start_supervisor(node)?;
                this.supervisors.push(supervisor);
            }
        }
        Ok(this)
    }

    fn start_supervisor(&self, node: usize) -> Result<Child, BenchError> {
        let replctl = self.cluster.programs().replctl.clone();
        self.command(replctl, node, "auto-failover")
    }

    fn kill_supervisor(&mut self, node: usize) -> Result<(), BenchError> {
        let Some(supervisor) = self.supervisors.get_mut(node) else {
            return Ok(());
        };
        let ended = supervisor.kill().and_then(|()| supervisor.wait());
        ended.map(drop).map_err(|source| BenchError::Os {
            what: "kill a program of ours",
            source,
        })
    }

    fn command(&self, program: PathBuf, node: usize, verb: &str) -> Result<Child, BenchError> {
        let mut command = Command::new(program);
        command.arg("--config").arg(self.cluster.config());
        command.args(["--node", self.cluster.name(node)]);
        command.args(verb.split(' '));
        let quiet = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        quiet.spawn().map_err(|source| BenchError::Os {
            what: "start a program of ours",
            source,
        })
    }

    /// Causes the loss of the Primary, and restores the cluster afterwards. Returns the time until
    /// another node acknowledged a write.
    fn measure_outage(&mut self, loss: Loss) -> Result<Duration, BenchError> {
        let lost = self.primary;
        let others: Vec<usize> = (0..self.cluster.len()).filter(|n| *n != lost).collect();
        let began = Instant::now();
        match loss {
            Loss::Killed => self.cluster.kill(lost)?,
            Loss::Host => {
                self.kill_supervisor(lost)?;
                self.cluster.kill(lost)?;
            }
            Loss::Frozen => self.cluster.freeze(lost)?,
        }
        let fence = match self.method {
            Method::Fence => Some(self.command(self.repl_fence.clone(), others[0], "failover")?),
            Method::Auto => None,
        };
        self.primary = self
            .cluster
            .wait("another node answers", TIMEOUT, |cluster| {
                let answers = |node: &&usize| accepts_write(cluster, **node);
                Ok(others
                    .iter()
                    .find(answers)
                    .copied()
                    .ok_or_else(|| "none does".to_owned()))
            })?;
        let took = began.elapsed();
        if let Some(fence) = fence {
            wait_for_success("repl-fence failover", fence)?;
        }
        match loss {
            Loss::Killed => self.cluster.start(lost)?,
            Loss::Host => {
                self.cluster.start(lost)?;
                if self.method == Method::Auto {
                    self.supervisors[lost] = self.start_supervisor(lost)?;
                }
            }
            Loss::Frozen => self.cluster.thaw(lost)?,
        }
        if self.method == Method::Fence {
            let verb = format!("unfence {}", self.cluster.name(lost));
            let unfence = self.command(self.repl_fence.clone(), self.primary, &verb)?;
            wait_for_success("repl-fence unfence", unfence)?;
        }
        self.cluster
            .wait_status(self.primary, "all are up to date", TIMEOUT, |status| {
                status.peers.iter().all(|peer| peer.up_to_date())
            })?;
        Ok(took)
    }
}

impl Drop for FailoverCluster {
    fn drop(&mut self) {
        for supervisor in &mut self.supervisors {
            // SIGTERM also stops the service. The exit status does not matter.
            if let Ok(pid) = i32::try_from(supervisor.id()) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            }
            let _ = supervisor.wait();
        }
    }
}

fn wait_for_success(program: &str, mut child: Child) -> Result<(), BenchError> {
    let ended = child.wait().map_err(|source| BenchError::Os {
        what: "wait for a program of ours",
        source,
    })?;
    if ended.success() {
        return Ok(());
    }
    Err(BenchError::Program {
        program: program.to_owned(),
        message: ended.to_string(),
    })
}

/// Whether a node acknowledges a durable write. Only a Primary accepts clients.
fn accepts_write(cluster: &Cluster, node: usize) -> bool {
    let uri = Uri::unix("data", cluster.nbd_socket(node));
    let options = ClientOptions {
        idle_timeout: Some(TIMEOUT),
        ..ClientOptions::default()
    };
    Client::connect_with(&uri, &options)
        .and_then(|mut client| client.write_at(0, &[1; 4096], true))
        .is_ok()
}

fn main() -> ExitCode {
    match measure(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("outages: {error}");
            ExitCode::FAILURE
        }
    }
}

fn measure(options: &Options) -> Result<(), BenchError> {
    let interrupted = watch_signals()?;
    println!(
        "| by | the Primary is | times | median | least to most | over the lease, in the median |"
    );
    println!("|---|---|--:|--:|--:|--:|");
    for (method, name) in [
        (Method::Fence, "`repl-fence failover`"),
        (Method::Auto, "`replctl auto-failover`"),
    ] {
        let dir = scratch_dir(None)?;
        let mut cluster =
            FailoverCluster::start(method, options.lease_ms, dir.path(), &interrupted)?;
        let mut took = Loss::ALL.map(|_| Vec::new());
        for _ in 0..options.rounds {
            for (loss, took) in Loss::ALL.into_iter().zip(&mut took) {
                took.push(cluster.measure_outage(loss)?.as_secs_f64());
            }
        }
        for (loss, took) in Loss::ALL.into_iter().zip(took) {
            let least = took.iter().copied().fold(f64::INFINITY, f64::min);
            let most = took.iter().copied().fold(0.0, f64::max);
            let typical = median(took).unwrap_or_default();
            let over = typical - f64::from(options.lease_ms) / 1000.0;
            println!(
                "| {name} | {} | {} | {typical:.2} s | {least:.2} to {most:.2} s | {over:.2} s |",
                loss.name(),
                options.rounds
            );
        }
    }
    Ok(())
}
