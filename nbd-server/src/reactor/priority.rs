//! Keeps a process running on a host that is short of processor time or memory.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::stat::Mode;

const OOM_SCORE: &CStr = c"/proc/self/oom_score_adj";
const NICENESS: libc::c_int = -20;
const THIS_THREAD: libc::id_t = 0;

static IS_RAISED: AtomicBool = AtomicBool::new(false);

/// Gives all threads the highest normal priority, exempts the process from the out-of-memory killer,
/// and locks its memory. Skips each step that the host forbids.
pub fn raise() {
    IS_RAISED.store(true, Ordering::Relaxed);
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten();
    for id in threads.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()) {
        set_niceness(id, NICENESS);
    }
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

/// Keeps the command from inheriting the effects of [`raise`].
pub fn withhold_from(command: &mut Command) {
    if IS_RAISED.load(Ordering::Relaxed) {
        let reset = || {
            set_niceness(THIS_THREAD, 0);
            set_oom_score(b"0");
            Ok(())
        };
        // SAFETY: `reset` makes only system calls. It neither allocates nor takes a lock.
        unsafe { command.pre_exec(reset) };
    }
}

fn set_niceness(thread: libc::id_t, niceness: libc::c_int) {
    // SAFETY: this call takes integers only.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, thread, niceness) };
}

fn set_oom_score(score: &[u8]) {
    if let Ok(file) = open(OOM_SCORE, OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::empty()) {
        let _ = nix::unistd::write(file, score);
    }
}
