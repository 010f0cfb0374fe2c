//! Stops a rewind just before a chosen step.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use integration::Scene;
use nix::libc;
use nix::unistd::Pid;

use crate::paused::{Paused, Point};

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

impl Paused {
    /// Runs a command until it is about to take `step` for the `nth` time.
    pub(crate) fn before(scene: &Scene, at: usize, line: &str, step: Step, mut nth: u32) -> Self {
        Self::when(scene, at, line, |pid, point| {
            nth -= u32::from(point == Point::Entry && step_of(pid) == Some(step));
            nth == 0
        })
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
