//! Stops `replctl` just before a chosen step, by tracing its system calls.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};

use integration::Scene;
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;

/// A system call that changes the state of a rewind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Lock,
    Mark,
    /// The sync of the rewind file, or of its name.
    Sync,
    Write,
    Unlock,
}

/// A stopped `replctl`. Dropping it kills the process.
pub(crate) struct Paused(Child);

impl Paused {
    /// Runs a command until it is about to take `step` for the `nth` time.
    pub(crate) fn before(scene: &Scene, at: usize, line: &str, step: Step, mut nth: u32) -> Self {
        let cluster = &scene.cluster;
        // The shell waits for the end of its input, so that no call escapes the trace.
        let child = Command::new("sh")
            .args(["-c", "read -r _; exec \"$@\"", "sh"])
            .arg(&cluster.programs().replctl)
            .arg("--config")
            .arg(cluster.config())
            .args(["--node", cluster.name(at)])
            .args(line.split(' '))
            .stdin(Stdio::piped())
            .spawn();
        let mut paused = Self(child.expect("a shell"));
        let pid = paused.pid();
        ptrace::seize(
            pid,
            Options::PTRACE_O_TRACESYSGOOD | Options::PTRACE_O_EXITKILL,
        )
        .expect("our child");
        ptrace::interrupt(pid).expect("it is traced");
        let mut is_entry = false;
        loop {
            let mut signal = None;
            match waitpid(pid, None).expect("our child") {
                WaitStatus::PtraceSyscall(_) => {
                    is_entry = !is_entry;
                    nth -= u32::from(is_entry && step_of(pid) == Some(step));
                }
                WaitStatus::PtraceEvent(..) => drop(paused.0.stdin.take()),
                WaitStatus::Stopped(_, received) => signal = Some(received),
                end => panic!("{line} has ended before {step:?}: {end:?}"),
            }
            if nth == 0 {
                return paused;
            }
            ptrace::syscall(pid, signal).expect("it is stopped");
        }
    }

    /// Lets the command run to its end, and returns whether it has succeeded.
    pub(crate) fn resume(mut self) -> bool {
        ptrace::detach(self.pid(), None).expect("it is stopped");
        self.0.wait().expect("our child").success()
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(self.0.id().cast_signed())
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        if matches!(self.0.try_wait(), Ok(None)) {
            let _ = self.0.kill().and_then(|()| self.0.wait());
        }
    }
}

fn step_of(pid: Pid) -> Option<Step> {
    let line = fs::read_to_string(format!("/proc/{pid}/syscall")).ok()?;
    let mut words = line.split_whitespace();
    match words.next()?.parse().ok()? {
        libc::SYS_fsync => return Some(Step::Sync),
        libc::SYS_write | libc::SYS_sendto => {}
        _ => return None,
    }
    let address = u64::from_str_radix(words.nth(1)?.strip_prefix("0x")?, 16).ok()?;
    let mut sent = [0; 32];
    let length = File::open(format!("/proc/{pid}/mem"))
        .ok()?
        .read_at(&mut sent, address)
        .ok()?;
    let starts: [(&[u8], Step); 4] = [
        (br#"{"verb":"begin-rewind""#, Step::Lock),
        (br#"{"verb":"mark""#, Step::Mark),
        (br#"{"verb":"end-rewind""#, Step::Unlock),
        (b"\x25\x60\x95\x13\0\0\0\x01", Step::Write),
    ];
    starts
        .into_iter()
        .find_map(|(start, step)| sent[..length].starts_with(start).then_some(step))
}
