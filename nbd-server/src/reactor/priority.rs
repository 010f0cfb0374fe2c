//! Keeps a process running on a host that is short of processor time or memory.
//!
//! Only the threads that call [`raise_thread`] run ahead of the phone server. The threads and
//! programs that they start are ordinary. A weight for the control group is no alternative: it
//! covers all threads, loses to a real-time phone server, and turns on the cpu controller. A kernel
//! with `CONFIG_RT_GROUP_SCHED` then refuses real-time priority to every service.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::CStr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, gettid};

const OOM_SCORE: &CStr = c"/proc/self/oom_score_adj";
/// Above Asterisk's 10, and below the 50 of the kernel's interrupt threads.
const REAL_TIME_PRIORITY: libc::c_int = 20;
/// The substitute on a host that refuses real-time priority.
const NICENESS: libc::c_int = -20;
/// How often a refused thread tries again. The cpu controller goes when its last user ends.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static IS_PROTECTED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Ends the retries for this thread when it is dropped.
    static RETRIES: Cell<Option<Sender<()>>> = const { Cell::new(None) };
}

/// Whether this is the main process of a systemd unit.
#[must_use]
pub fn is_unit() -> bool {
    std::env::var("SYSTEMD_EXEC_PID") == Ok(std::process::id().to_string())
}

/// Makes [`raise_thread`] take effect in this process.
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

pub(crate) fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

/// Lets the calling thread run ahead of the phone server. Use it only for short work on which the
/// lease or the silence of the service depends.
pub fn raise_thread() {
    let thread = gettid();
    if is_enabled() && !raise(thread) {
        let (owner, ended) = channel();
        RETRIES.set(Some(owner));
        let retry = move || {
            while ended.recv_timeout(RETRY_PAUSE) == Err(RecvTimeoutError::Timeout)
                && !raise(thread)
            {}
        };
        let _ = std::thread::Builder::new()
            .name("priority".into())
            .spawn(retry);
    }
}

/// Undoes [`raise_thread`], whose effect also outlasts an `exec`.
pub fn lower_thread() {
    if is_enabled() {
        RETRIES.take();
        lower(gettid());
    }
}

/// Returns whether the thread has got real-time priority.
pub(super) fn raise(thread: Pid) -> bool {
    let is_real_time = set_policy(thread, libc::SCHED_RR, REAL_TIME_PRIORITY);
    if !is_real_time && set_policy(thread, libc::SCHED_OTHER, 0) {
        set_niceness(thread, NICENESS);
    }
    is_real_time
}

pub(super) fn lower(thread: Pid) {
    set_niceness(thread, 0);
    set_policy(thread, libc::SCHED_OTHER, 0);
}

/// Exempts the process from the out-of-memory killer, and locks its memory. Skips each step that
/// the host forbids.
pub fn protect_memory() {
    IS_PROTECTED.store(true, Ordering::Relaxed);
    set_oom_score(b"-1000");
    lock_memory();
}

/// Keeps the program's code, and all memory that it uses from now on, from being paged out.
pub fn lock_memory() {
    // Under a limit for locked memory the first call fails, and the second would fail allocations.
    if mlockall(MlockAllFlags::MCL_CURRENT).is_ok() {
        let once_used = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
        let _ = mlockall(MlockAllFlags::MCL_FUTURE | once_used);
    }
}

/// Keeps the command from inheriting the effects of [`protect_memory`].
pub fn withhold_from(command: &mut Command) {
    if IS_PROTECTED.load(Ordering::Relaxed) {
        let reset = || {
            set_oom_score(b"0");
            Ok(())
        };
        // SAFETY: `reset` makes only system calls. It neither allocates nor takes a lock.
        unsafe { command.pre_exec(reset) };
    }
}

/// New threads and processes inherit neither this policy nor a negative niceness.
fn set_policy(thread: Pid, policy: libc::c_int, priority: libc::c_int) -> bool {
    let policy = policy | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the kernel's `struct sched_param` is one integer, which the call only reads. musl has
    // no working wrapper.
    unsafe {
        libc::syscall(
            libc::SYS_sched_setscheduler,
            thread.as_raw(),
            policy,
            &raw const priority,
        ) == 0
    }
}

fn set_niceness(thread: Pid, niceness: libc::c_int) {
    let thread = thread.as_raw().cast_unsigned();
    // SAFETY: this call takes integers only.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, thread, niceness) };
}

fn set_oom_score(score: &[u8]) {
    if let Ok(file) = open(OOM_SCORE, OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty()) {
        let _ = nix::unistd::write(file, score);
    }
}
