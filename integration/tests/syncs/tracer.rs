//! Runs a program under ptrace, and lists its changes to files and its syncs.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// A system call that matters after a power cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Call {
    Create(PathBuf),
    Change(PathBuf),
    /// A write with RWF_DSYNC. It does not sync earlier changes.
    DurableWrite(PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    Sync(PathBuf),
}

#[derive(Default)]
struct Shared {
    calls: Mutex<Vec<Call>>,
    /// While this is set, the sync of a witness's state does not start.
    holds_votes: AtomicBool,
    has_held: AtomicBool,
}

/// A traced program. Dropping it kills the program.
pub(crate) struct Traced {
    pid: Pid,
    shared: Arc<Shared>,
    tracer: Option<JoinHandle<Option<i32>>>,
}

impl Traced {
    /// Starts the program. Only its own threads are traced, and no child process.
    pub(crate) fn start(program: &Path, args: &[&str]) -> Self {
        let mut shell = Command::new("/bin/sh");
        // The shell waits until the tracer is attached.
        shell.args(["-c", "read -r go && exec \"$0\" \"$@\""]);
        shell.arg(program).args(args).stdin(Stdio::piped());
        let (shared, (sender, pid)) = (Arc::<Shared>::default(), mpsc::channel());
        let own = Arc::clone(&shared);
        let tracer = std::thread::spawn(move || {
            #[expect(clippy::zombie_processes, reason = "`follow` reaps it")]
            let mut child = shell.spawn().expect("sh starts");
            let pid = Pid::from_raw(child.id().cast_signed());
            let options = Options::PTRACE_O_TRACESYSGOOD
                | Options::PTRACE_O_TRACECLONE
                | Options::PTRACE_O_TRACEEXEC
                | Options::PTRACE_O_EXITKILL;
            ptrace::seize(pid, options)
                .and_then(|()| ptrace::interrupt(pid))
                .expect("ptrace is allowed");
            writeln!(child.stdin.take().expect("a pipe")).expect("sh reads");
            sender.send(pid).expect("the test waits");
            follow(pid, &own)
        });
        Self {
            pid: pid.recv().expect("the tracer is attached"),
            shared,
            tracer: Some(tracer),
        }
    }

    /// Returns all calls so far.
    pub(crate) fn calls(&self) -> Vec<Call> {
        self.shared.calls.lock().expect("no panic").clone()
    }

    /// Asks the program to stop.
    pub(crate) fn terminate(&self) {
        kill(self.pid, Signal::SIGTERM).expect("it runs");
    }

    /// Waits for the program's success, and returns all its calls.
    pub(crate) fn finish(mut self) -> Vec<Call> {
        let code = self.tracer.take().expect("it runs").join();
        assert_eq!(code.expect("no panic"), Some(0));
        self.calls()
    }

    /// Delays each sync of a witness's state, or lets them all continue.
    pub(crate) fn hold_votes(&self, holds: bool) {
        self.shared.holds_votes.store(holds, Ordering::SeqCst);
    }

    /// Whether a sync has been delayed.
    pub(crate) fn has_held(&self) -> bool {
        self.shared.has_held.load(Ordering::SeqCst)
    }
}

impl Drop for Traced {
    fn drop(&mut self) {
        if let Some(tracer) = self.tracer.take().filter(|tracer| !tracer.is_finished()) {
            let _ = kill(self.pid, Signal::SIGKILL);
            let _ = tracer.join();
        }
    }
}

/// Follows the process until it ends, and returns its exit code. Resuming a thread fails only if
/// it was killed meanwhile.
fn follow(process: Pid, shared: &Shared) -> Option<i32> {
    let mut held = Vec::new();
    loop {
        if !shared.holds_votes.load(Ordering::SeqCst) {
            held.drain(..)
                .for_each(|thread| _ = ptrace::syscall(thread, None));
        }
        let mut flags = WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD;
        flags.set(WaitPidFlag::WNOHANG, !held.is_empty());
        match waitpid(None, Some(flags)).expect("the process exists") {
            WaitStatus::Exited(pid, code) if pid == process => return Some(code),
            WaitStatus::Signaled(pid, ..) if pid == process => return None,
            WaitStatus::StillAlive => std::thread::sleep(Duration::from_micros(200)),
            WaitStatus::Stopped(thread, signal) => _ = ptrace::syscall(thread, signal),
            WaitStatus::PtraceEvent(thread, ..) => _ = ptrace::syscall(thread, None),
            WaitStatus::PtraceSyscall(thread) => {
                let call = call_of(thread);
                let is_vote = matches!(&call, Some(Call::Sync(file)) if file.extension() == Some("state".as_ref()));
                let mut calls = shared.calls.lock().expect("no panic");
                calls.extend(call);
                calls.dedup();
                if is_vote && shared.holds_votes.load(Ordering::SeqCst) {
                    shared.has_held.store(true, Ordering::SeqCst);
                    held.push(thread);
                } else {
                    let _ = ptrace::syscall(thread, None);
                }
            }
            _ => {}
        }
    }
}

/// Decodes the call at whose start or end a thread has stopped. A change of a name counts only if
/// it is still to come, so calls that fail because they have no effect are left out.
fn call_of(thread: Pid) -> Option<Call> {
    let line = fs::read_to_string(format!("/proc/{thread}/syscall")).ok()?;
    let mut words = line.split_whitespace();
    let number: libc::c_long = words.next()?.parse().ok()?;
    let args: Vec<_> = words
        .filter_map(|word| u64::from_str_radix(word.strip_prefix("0x")?, 16).ok())
        .collect();
    let file = || fs::read_link(format!("/proc/{thread}/fd/{}", args.first()?)).ok();
    let path = |arg: usize| {
        let mut bytes = [0; 512];
        File::open(format!("/proc/{thread}/mem"))
            .ok()?
            .read_at(&mut bytes, *args.get(arg)?)
            .ok()?;
        let text = bytes.split(|byte| *byte == 0).next()?;
        Some(PathBuf::from(std::str::from_utf8(text).ok()?))
    };
    let create = |arg| path(arg).filter(|path| !path.exists()).map(Call::Create);
    let remove = |arg| path(arg).filter(|path| path.exists()).map(Call::Remove);
    let rename = |from, to| {
        Some(Call::Rename(
            path(from).filter(|path| path.exists())?,
            path(to)?,
        ))
    };
    match number {
        libc::SYS_pwritev2 if args.get(5)? & libc::RWF_DSYNC as u64 != 0 => {
            file().map(Call::DurableWrite)
        }
        libc::SYS_write
        | libc::SYS_pwritev2
        | libc::SYS_writev
        | libc::SYS_pwrite64
        | libc::SYS_pwritev
        | libc::SYS_ftruncate
        | libc::SYS_fallocate => file().map(Call::Change),
        libc::SYS_fsync | libc::SYS_fdatasync => file().map(Call::Sync),
        libc::SYS_openat if args.get(2)? & libc::O_CREAT as u64 != 0 => create(1),
        libc::SYS_mkdirat => create(1),
        libc::SYS_unlinkat => remove(1),
        libc::SYS_renameat2 => rename(1, 3),
        #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
        libc::SYS_renameat => rename(1, 3),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_open if args.get(1)? & libc::O_CREAT as u64 != 0 => create(0),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_mkdir => create(0),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_unlink => remove(0),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_rename => rename(0, 1),
        _ => None,
    }
}
