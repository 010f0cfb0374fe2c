//! A small cluster of real processes on loopback, for the demo and for tests.
//!
//! [`Cluster`] writes the config, runs `replctl create` and starts one `repld` per node. It can
//! kill, freeze, thaw, query and promote nodes. It signals only processes that it started, by PID,
//! and kills them all when it is dropped (unless [`Cluster::leave_running`] was called). Every wait
//! is for a condition and has a timeout.

use std::fmt::Write as _;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_base::system::processes;
use repl_cluster::host::child::{self, Waited};
use tempfile::TempDir;

pub use super::error::{ClusterError, exit};
pub use super::place::Port;
pub use super::process::Finished;
use super::process::finish;
use super::spec::Place;
pub use super::spec::{Host, Programs, Spec};
pub use super::status::{Peer, Status};

/// How long a daemon may take to answer on its admin socket, or to stop, on a slow machine.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// One node.
#[derive(Debug)]
struct Node {
    name: String,
    port: Port,
    data_dir: PathBuf,
    run_dir: PathBuf,
    child: Option<Child>,
}

/// A cluster of processes. Nodes are named by their index in [`Spec::nodes`].
#[derive(Debug)]
pub struct Cluster {
    dir: PathBuf,
    config: PathBuf,
    programs: Programs,
    spec: Spec,
    nodes: Vec<Node>,
    interrupted: Arc<AtomicBool>,
    keep_running: bool,
    /// A directory with a short path for the sockets, if `dir` is too long for a socket path.
    _short_dir: Option<TempDir>,
}

impl Cluster {
    /// Chooses the nodes' directories and ports, and writes the config file in `dir`. Starts no
    /// process. Setting `interrupted` aborts every wait.
    pub fn new(
        dir: &Path,
        programs: Programs,
        spec: Spec,
        interrupted: Arc<AtomicBool>,
    ) -> Result<Self, ClusterError> {
        // sockaddr_un holds 107 bytes; the longest tail is "/NAME/run/admin.sock".
        let longest = spec.nodes.iter().map(String::len).max().unwrap_or(0);
        let short_dir = if dir.as_os_str().len() + longest + 20 > 107 {
            let made = tempfile::Builder::new().prefix("repl-").tempdir_in("/tmp");
            Some(made.map_err(io_error("make a directory in", Path::new("/tmp")))?)
        } else {
            None
        };
        let run_root = short_dir.as_ref().map_or(dir, TempDir::path);
        let mut nodes = Vec::new();
        for name in &spec.nodes {
            nodes.push(Node {
                name: name.clone(),
                port: Port::reserve()?,
                data_dir: dir.join(name).join("data"),
                run_dir: run_root.join(name).join("run"),
                child: None,
            });
        }
        let cluster = Self {
            dir: dir.to_owned(),
            config: dir.join("pbx.toml"),
            programs,
            spec,
            nodes,
            interrupted,
            keep_running: false,
            _short_dir: short_dir,
        };
        let hosts = cluster.spec.hosts.iter().map(|host| host.address);
        let hosts = hosts.chain(std::iter::repeat(Ipv4Addr::LOCALHOST));
        let places = cluster.nodes.iter().zip(hosts).map(|(node, host)| Place {
            name: &node.name,
            address: SocketAddr::from((host, node.port.number())),
            data_dir: &node.data_dir,
            run_dir: &node.run_dir,
        });
        std::fs::write(&cluster.config, cluster.spec.config_text(places))
            .map_err(io_error("write", &cluster.config))?;
        Ok(cluster)
    }

    /// Formats every node and starts it; returns when all admin sockets answer.
    pub fn create_and_start(&mut self) -> Result<(), ClusterError> {
        for node in 0..self.len() {
            self.create(node)?;
        }
        self.start_all()
    }

    /// Whether a node is a witness, which has no stores.
    #[must_use]
    pub fn is_witness(&self, node: usize) -> bool {
        self.spec.witnesses.contains(&self.nodes[node].name)
    }

    /// Runs `replctl create` for a node.
    pub fn create(&self, node: usize) -> Result<(), ClusterError> {
        self.expect_done(node, &["create"]).map(drop)
    }

    /// Starts every node that is not running; returns when all admin sockets answer.
    pub fn start_all(&mut self) -> Result<(), ClusterError> {
        let down: Vec<usize> = (0..self.len()).filter(|n| self.pid(*n).is_none()).collect();
        for node in &down {
            self.spawn(*node)?;
        }
        down.into_iter()
            .try_for_each(|node| self.wait_answering(node))
    }

    /// Starts a node; returns when its admin socket answers.
    pub fn start(&mut self, node: usize) -> Result<(), ClusterError> {
        self.spawn(node)?;
        self.wait_answering(node)
    }

    /// Starts a node without waiting for it to answer.
    pub fn spawn(&mut self, node: usize) -> Result<(), ClusterError> {
        let log_path = self.log_path(node);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&log_path)
            .map_err(io_error("open", &log_path))?;
        let log_too = log.try_clone().map_err(io_error("open", &log_path))?;
        let enter = self
            .spec
            .hosts
            .get(node)
            .map_or(&[][..], |host| &host.enter);
        let mut command = match enter {
            [] => Command::new(&self.programs.repld),
            [first, rest @ ..] => {
                let mut command = Command::new(first);
                command.args(rest).arg(&self.programs.repld);
                command
            }
        };
        let child = command
            .arg("--config")
            .arg(&self.config)
            .args(["--node", &self.nodes[node].name])
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(log_too)
            // A separate process group keeps Ctrl-C from reaching the node. This process stops it
            // instead.
            .process_group(0)
            .spawn()
            .map_err(io_error("start", &self.programs.repld))?;
        self.nodes[node].child = Some(child);
        Ok(())
    }

    fn wait_answering(&mut self, node: usize) -> Result<(), ClusterError> {
        let what = format!("the admin socket of {} answers", self.name(node));
        self.wait(&what, PATIENCE, |cluster| {
            cluster.ensure_running(node)?;
            let answer = cluster.ctl(node, &["status", "--json"], Duration::from_secs(5))?;
            let is_done = answer.code == exit::DONE;
            Ok(is_done.then_some(()).ok_or_else(|| answer.message()))
        })
    }

    /// Returns an error if the node was not started or has exited.
    pub fn ensure_running(&mut self, node: usize) -> Result<(), ClusterError> {
        let log_path = self.log_path(node);
        let node = &mut self.nodes[node];
        let Some(child) = &mut node.child else {
            return Err(ClusterError::NotRunning {
                node: node.name.clone(),
            });
        };
        match child.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => {
                node.child = None;
                Err(ClusterError::Ended {
                    node: node.name.clone(),
                    status,
                    log: tail(&log_path),
                })
            }
            Err(source) => Err(io_error("wait for", &self.programs.repld)(source)),
        }
    }

    /// Kills a node with SIGKILL, and waits until the process has exited.
    pub fn kill(&mut self, node: usize) -> Result<(), ClusterError> {
        let name = self.nodes[node].name.clone();
        let Some(mut child) = self.nodes[node].child.take() else {
            return Err(ClusterError::NotRunning { node: name });
        };
        let result = child.kill().and_then(|()| child.wait());
        result
            .map(drop)
            .map_err(io_error("kill", &self.programs.repld))
    }

    /// Sends SIGTERM to a node and returns its exit status. Kills the node if it does not exit in
    /// time.
    pub fn terminate(&mut self, node: usize) -> Result<ExitStatus, ClusterError> {
        self.signal(node, Signal::SIGTERM)?;
        self.wait_stopped(node)
    }

    fn wait_stopped(&mut self, node: usize) -> Result<ExitStatus, ClusterError> {
        let name = self.name(node).to_owned();
        let Some(mut child) = self.nodes[node].child.take() else {
            return Err(ClusterError::NotRunning { node: name });
        };
        let waited = child::wait(&child, PATIENCE, || {
            self.interrupted.load(Ordering::Relaxed)
        });
        let status = child::finish(&mut child, Duration::ZERO, || false)
            .map_err(io_error("wait for", &self.programs.repld))?;
        match waited {
            Waited::Exited => Ok(status),
            Waited::Done => Err(ClusterError::Interrupted),
            Waited::TimedOut => Err(ClusterError::TooLate {
                what: format!("{name} stops after SIGTERM"),
                bound: PATIENCE,
                last: "still running".into(),
            }),
        }
    }

    /// Sends SIGTERM to all running nodes, then waits for each. Returns an error unless all exit
    /// with code 0.
    pub fn terminate_all(&mut self) -> Result<(), ClusterError> {
        let running: Vec<usize> = (0..self.len()).filter(|n| self.pid(*n).is_some()).collect();
        for node in &running {
            self.signal(*node, Signal::SIGTERM)?;
        }
        for node in running {
            let status = self.wait_stopped(node)?;
            if !status.success() {
                let log = tail(&self.log_path(node));
                return Err(ClusterError::Ended {
                    node: self.name(node).into(),
                    status,
                    log,
                });
            }
        }
        Ok(())
    }

    /// Freezes a node with SIGSTOP, and waits until the process has stopped.
    pub fn freeze(&mut self, node: usize) -> Result<(), ClusterError> {
        self.signal(node, Signal::SIGSTOP)?;
        let what = format!("{} is frozen", self.name(node));
        self.wait(&what, PATIENCE, |cluster| {
            let state = cluster.process_state(node);
            let is_frozen = state == Some('T');
            Ok(is_frozen.then_some(()).ok_or(format!("state {state:?}")))
        })
    }

    /// Resumes a frozen node with SIGCONT.
    pub fn thaw(&mut self, node: usize) -> Result<(), ClusterError> {
        self.signal(node, Signal::SIGCONT)
    }

    fn signal(&mut self, node: usize, signal: Signal) -> Result<(), ClusterError> {
        let Some(pid) = self.pid(node) else {
            return Err(ClusterError::NotRunning {
                node: self.name(node).into(),
            });
        };
        // The child has not been reaped, so its PID cannot have been reused.
        kill(Pid::from_raw(pid as i32), signal)
            .map_err(|errno| io_error("signal", &self.programs.repld)(errno.into()))
    }

    fn process_state(&self, node: usize) -> Option<char> {
        Some(processes::stat(self.pid(node)?.cast_signed())?.state)
    }

    /// Runs `replctl VERB...` for a node and waits for it to exit. Kills the command after `bound`.
    pub fn ctl(
        &self,
        node: usize,
        verb: &[&str],
        bound: Duration,
    ) -> Result<Finished, ClusterError> {
        let mut command = Command::new(&self.programs.replctl);
        command
            .arg("--config")
            .arg(&self.config)
            .args(["--node", self.name(node)])
            .args(verb);
        let finished = finish(&mut command, bound, &self.interrupted)
            .map_err(io_error("run", &self.programs.replctl))?;
        if self.interrupted.load(Ordering::Relaxed) {
            return Err(ClusterError::Interrupted);
        }
        Ok(finished)
    }

    /// Runs `replctl VERB...` for a node. Returns an error unless the exit code is 0.
    pub fn expect_done(&self, node: usize, verb: &[&str]) -> Result<Finished, ClusterError> {
        let finished = self.ctl(node, verb, PATIENCE * 4)?;
        if finished.code == exit::DONE {
            return Ok(finished);
        }
        Err(self.command_error(node, verb, &finished))
    }

    fn command_error(&self, node: usize, verb: &[&str], finished: &Finished) -> ClusterError {
        ClusterError::Command {
            verb: verb.join(" "),
            node: self.name(node).into(),
            code: finished.code,
            message: finished.message(),
        }
    }

    /// Returns the status that a node reports.
    pub fn status(&self, node: usize) -> Result<Status, ClusterError> {
        let verb = ["status", "--json"];
        let finished = self.ctl(node, &verb, PATIENCE)?;
        if finished.code != exit::DONE {
            return Err(self.command_error(node, &verb, &finished));
        }
        serde_json::from_str(&finished.stdout).map_err(|source| ClusterError::Status {
            node: self.name(node).into(),
            source,
            text: finished.stdout.clone(),
        })
    }

    /// Promotes a node. Retries until `bound` has passed while the failure may be temporary: no
    /// quorum yet, the old Primary's lease, data not fetched yet, or `repld` not reachable.
    pub fn promote(&self, node: usize, bound: Duration) -> Result<(), ClusterError> {
        let deadline = Instant::now() + bound;
        loop {
            let left = deadline
                .saturating_duration_since(Instant::now())
                .as_secs()
                .clamp(1, 30);
            let seconds = left.to_string();
            let verb = ["promote", "--timeout", &seconds];
            let finished = self.ctl(node, &verb, bound + PATIENCE)?;
            match finished.code {
                exit::DONE => return Ok(()),
                exit::NO_QUORUM | exit::OTHER_PRIMARY | exit::NO_DATA | exit::UNREACHABLE
                    if Instant::now() < deadline =>
                {
                    std::thread::sleep(Duration::from_millis(20));
                }
                _ => return Err(self.command_error(node, &verb, &finished)),
            }
        }
    }

    /// Polls `condition` until it returns `Ok(Ok(_))`, or until `bound` has passed.
    ///
    /// An inner `Err` describes the current state for the timeout message. An outer `Err` ends the
    /// wait at once.
    pub fn wait<T>(
        &mut self,
        what: &str,
        bound: Duration,
        mut condition: impl FnMut(&mut Self) -> Result<Result<T, String>, ClusterError>,
    ) -> Result<T, ClusterError> {
        let start = Instant::now();
        let mut pause = Duration::from_millis(2);
        loop {
            let last = match condition(self)? {
                Ok(value) => return Ok(value),
                Err(seen) => seen,
            };
            if self.interrupted.load(Ordering::Relaxed) {
                return Err(ClusterError::Interrupted);
            }
            if start.elapsed() > bound {
                return Err(ClusterError::TooLate {
                    what: what.into(),
                    bound,
                    last,
                });
            }
            std::thread::sleep(pause);
            pause = (pause * 2).min(Duration::from_millis(50));
        }
    }

    /// Waits until a node's status satisfies the condition.
    pub fn wait_status(
        &mut self,
        node: usize,
        what: &str,
        bound: Duration,
        condition: impl Fn(&Status) -> bool,
    ) -> Result<Status, ClusterError> {
        self.wait(what, bound, |cluster| {
            let status = match cluster.status(node) {
                Ok(status) => status,
                // On a busy machine a single status request may time out.
                Err(error @ ClusterError::Command { .. }) => {
                    cluster.ensure_running(node)?;
                    return Ok(Err(error.to_string()));
                }
                Err(error) => return Err(error),
            };
            Ok(if condition(&status) {
                Ok(status)
            } else {
                Err(format!("{status:?}"))
            })
        })
    }

    /// The number of nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there is no node.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The cluster's root directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The config file.
    #[must_use]
    pub fn config(&self) -> &Path {
        &self.config
    }

    /// The programs in use.
    #[must_use]
    pub fn programs(&self) -> &Programs {
        &self.programs
    }

    /// The volumes: name and bytes.
    #[must_use]
    pub fn volumes(&self) -> &[(String, u64)] {
        &self.spec.volumes
    }

    /// A node's name.
    #[must_use]
    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// A running node's process id.
    #[must_use]
    pub fn pid(&self, node: usize) -> Option<u32> {
        self.nodes[node].child.as_ref().map(Child::id)
    }

    /// A node's NBD socket.
    #[must_use]
    pub fn nbd_socket(&self, node: usize) -> PathBuf {
        self.nodes[node].run_dir.join("nbd.sock")
    }

    /// The directory with a node's journal, metadata and stores.
    #[must_use]
    pub fn data_dir(&self, node: usize) -> &Path {
        &self.nodes[node].data_dir
    }

    /// The file that holds a volume on a node.
    #[must_use]
    pub fn store(&self, node: usize, volume: &str) -> PathBuf {
        self.nodes[node].data_dir.join(format!("{volume}.img"))
    }

    /// The path of a node's log file.
    #[must_use]
    pub fn log_path(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{}.log", self.nodes[node].name))
    }

    /// Returns the contents of a node's log file.
    #[must_use]
    pub fn log(&self, node: usize) -> String {
        repl_cluster::host::lossy::read(self.log_path(node)).unwrap_or_default()
    }

    /// The end of every node's log, for a failure report.
    #[must_use]
    pub fn logs(&self) -> String {
        let mut text = String::new();
        for node in 0..self.len() {
            let _ = writeln!(
                text,
                "--- {}\n{}",
                self.name(node),
                tail(&self.log_path(node))
            );
        }
        text
    }

    /// Keeps the nodes running when this value is dropped.
    pub fn leave_running(&mut self) {
        self.keep_running = true;
        if let Some(dir) = &mut self._short_dir {
            dir.disable_cleanup(true);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.keep_running {
            return;
        }
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                // SIGKILL also ends a frozen process. Nothing can be done about an error here.
                let _ = child.kill();
                let _ = child.wait();
            }
        }
    }
}

pub(super) fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ClusterError {
    move |source| ClusterError::Io {
        what,
        path: path.to_owned(),
        source,
    }
}

/// The last lines of a file.
fn tail(path: &Path) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text[text.len().saturating_sub(4096)..]).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(20)..].join("\n")
}
