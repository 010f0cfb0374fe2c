//! Starts, watches and stops the processes of third-party servers.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::error::{BenchError, io_error};

/// The time that a server may take to start or to become idle.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A server process, which is stopped on drop.
#[derive(Debug)]
pub struct Server {
    /// The process's name in the results.
    pub label: String,
    pid: u32,
    child: Option<Child>,
    log: PathBuf,
}

/// The address on which a server listens.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// A Unix socket.
    Unix(PathBuf),
    /// A port on loopback.
    Tcp(u16),
}

impl Endpoint {
    fn try_connect(&self) -> io::Result<()> {
        match self {
            Self::Unix(path) => UnixStream::connect(path).map(drop),
            Self::Tcp(port) => {
                TcpStream::connect(SocketAddr::from((Ipv4Addr::LOCALHOST, *port))).map(drop)
            }
        }
    }
}

impl Server {
    /// Starts a foreground server, and waits until it accepts connections.
    ///
    /// # Errors
    /// Fails if the server does not start, exits or times out. If it exits, the error includes its
    /// output.
    pub fn start(
        label: &str,
        command: &mut Command,
        log: &Path,
        endpoint: &Endpoint,
        interrupted: &AtomicBool,
    ) -> Result<Self, BenchError> {
        let mut child = spawn(command, log)?;
        let pid = child.id();
        let result = wait_for(interrupted, || {
            if let Ok(Some(status)) = child.try_wait() {
                return Err(failed(command, &format!("{status}; {}", output(log))));
            }
            Ok(endpoint.try_connect().is_ok())
        });
        let server = Self {
            label: label.to_owned(),
            pid,
            child: Some(child),
            log: log.to_owned(),
        };
        result?;
        Ok(server)
    }

    /// Starts a server that daemonizes and writes its pid to `pid_file`, and waits until it accepts
    /// connections.
    ///
    /// # Errors
    /// Fails if the server does not start or times out. If it exits with an error, the error
    /// includes its output.
    pub fn start_daemon(
        label: &str,
        command: &mut Command,
        (log, pid_file): (&Path, &Path),
        endpoint: &Endpoint,
        interrupted: &AtomicBool,
    ) -> Result<Self, BenchError> {
        let status = spawn(command, log)?
            .wait()
            .map_err(|source| io_error("wait for", log, source))?;
        if !status.success() {
            return Err(failed(command, &format!("{status}; {}", output(log))));
        }
        let mut pid = None;
        wait_for(interrupted, || {
            let text = std::fs::read_to_string(pid_file).unwrap_or_default();
            pid = text.trim().parse().ok();
            Ok(pid.is_some())
        })?;
        let server = Self {
            label: label.to_owned(),
            pid: pid.unwrap_or_default(),
            child: None,
            log: log.to_owned(),
        };
        wait_for(interrupted, || Ok(endpoint.try_connect().is_ok()))?;
        Ok(server)
    }

    /// Returns the process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Waits until the server's per-connection child processes have exited. Only then does its CPU
    /// time include theirs.
    pub fn wait_for_children(&self, interrupted: &AtomicBool) -> Result<(), BenchError> {
        let path = format!("/proc/{0}/task/{0}/children", self.pid);
        wait_for(interrupted, || {
            // A kernel without this file counts as having no children.
            let children = std::fs::read_to_string(&path).unwrap_or_default();
            Ok(children.trim().is_empty())
        })
    }

    /// Returns the server's output.
    #[must_use]
    pub fn output(&self) -> String {
        output(&self.log)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        match &mut self.child {
            Some(child) => {
                // Nothing can be done about an error here.
                let _ = child.kill();
                let _ = child.wait();
            }
            None => {
                // A daemon is not our child, so its pid may have been reused. Signal it only if its
                // command line names our directory.
                let line = std::fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
                let line = String::from_utf8_lossy(&line).into_owned();
                let ours = self.log.parent().is_some_and(|dir| {
                    let dir = dir.to_string_lossy();
                    line.contains(dir.as_ref())
                });
                if ours && let Ok(pid) = i32::try_from(self.pid) {
                    let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
                }
            }
        }
    }
}

fn spawn(command: &mut Command, log: &Path) -> Result<Child, BenchError> {
    let file = File::create(log).map_err(|source| io_error("make", log, source))?;
    let too = file
        .try_clone()
        .map_err(|source| io_error("open", log, source))?;
    command
        .stdin(Stdio::null())
        .stdout(file)
        .stderr(too)
        // A separate process group keeps Ctrl-C from the servers, so that we can stop them in
        // order.
        .process_group(0)
        .spawn()
        .map_err(|error| failed(command, &error.to_string()))
}

fn failed(command: &Command, message: &str) -> BenchError {
    BenchError::Program {
        program: command.get_program().to_string_lossy().into_owned(),
        message: message.to_owned(),
    }
}

fn output(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.trim().replace('\n', "; ")
}

/// Polls `condition` until it returns `true`. Fails on a timeout or Ctrl-C.
pub(crate) fn wait_for(
    interrupted: &AtomicBool,
    mut condition: impl FnMut() -> Result<bool, BenchError>,
) -> Result<(), BenchError> {
    let begun = Instant::now();
    let mut pause = Duration::from_millis(1);
    while !condition()? {
        if interrupted.load(Ordering::Relaxed) {
            return Err(BenchError::Interrupted);
        }
        if begun.elapsed() > TIMEOUT {
            let seconds = TIMEOUT.as_secs();
            return Err(BenchError::NotReady(
                "a server",
                format!("not within {seconds} s"),
            ));
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(50));
    }
    Ok(())
}

/// Whether a program is in `PATH`, `/usr/sbin` or `/sbin`.
#[must_use]
pub fn is_installed(program: &str) -> bool {
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&dirs)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .any(|dir| dir.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_includes_the_output_of_a_server_that_exits() {
        let dir = tempfile::tempdir().unwrap();
        let error = Server::start(
            "shell",
            Command::new("sh").args(["-c", "echo no such luck; exit 3"]),
            &dir.path().join("log"),
            &Endpoint::Unix(dir.path().join("none")),
            &AtomicBool::new(false),
        );
        let text = error.expect_err("the server has exited").to_string();
        assert!(
            text.contains("no such luck") && text.contains("exit status: 3"),
            "{text}"
        );
    }

    #[test]
    fn a_program_that_is_missing_is_noticed() {
        assert!(is_installed("sh"));
        assert!(!is_installed("a program that nobody has"));
    }
}
