//! Stops `replctl` at a chosen system call, by tracing its main thread.

use std::io;
use std::process::{Child, Command, ExitStatus, Stdio};

use integration::Scene;
use nix::errno::Errno;
use nix::sys::ptrace::{self, Options};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;

/// The place of a stop within a system call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Point {
    Entry,
    Exit,
}

/// A stopped `replctl`. Dropping it kills the process.
pub(crate) struct Paused(Child);

impl Paused {
    /// Runs a command until `is_there` accepts a stop.
    pub(crate) fn when(
        scene: &Scene,
        at: usize,
        line: &str,
        mut is_there: impl FnMut(Pid, Point) -> bool,
    ) -> Self {
        let cluster = &scene.cluster;
        // The shell waits for the end of its input, so that no call escapes the trace. A test runner
        // in the background may pass an ignored SIGINT on.
        let child = Command::new("sh")
            .args([
                "-c",
                "read -r _; exec env --default-signal=INT \"$@\"",
                "sh",
            ])
            .arg(&cluster.programs().replctl)
            .arg("--config")
            .arg(cluster.config())
            .args(["--node", cluster.name(at)])
            .args(line.split(' '))
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut paused = Self(child.expect("a shell"));
        let pid = paused.pid();
        ptrace::seize(
            pid,
            Options::PTRACE_O_TRACESYSGOOD | Options::PTRACE_O_EXITKILL,
        )
        .expect("our child");
        ptrace::interrupt(pid).expect("it is traced");
        let mut point = Point::Exit;
        loop {
            let mut signal = None;
            match waitpid(pid, None).expect("our child") {
                WaitStatus::PtraceSyscall(_) => {
                    point = match point {
                        Point::Entry => Point::Exit,
                        Point::Exit => Point::Entry,
                    };
                    if is_there(pid, point) {
                        return paused;
                    }
                }
                WaitStatus::PtraceEvent(..) => drop(paused.0.stdin.take()),
                WaitStatus::Stopped(_, received) => signal = Some(received),
                end => panic!("{line} has ended early: {end:?}: {}", paused.stderr()),
            }
            ptrace::syscall(pid, signal).expect("it is stopped");
        }
    }

    /// Lets the command run to its end, and returns its status and its stderr.
    pub(crate) fn resume(mut self) -> (ExitStatus, String) {
        // A signal may have ended the process meanwhile.
        let detached = ptrace::detach(self.pid(), None);
        assert!(
            matches!(detached, Ok(()) | Err(Errno::ESRCH)),
            "{detached:?}"
        );
        let text = self.stderr();
        (self.0.wait().expect("our child"), text)
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }

    fn stderr(&mut self) -> String {
        io::read_to_string(self.0.stderr.take().expect("a pipe")).expect("text")
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = self.0.kill().and_then(|()| self.0.wait());
        }
    }
}
