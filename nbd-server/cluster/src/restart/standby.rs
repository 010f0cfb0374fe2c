//! The *standby*: a child process that runs the new program before the old one stops.
//!
//! It shows that the new program starts and accepts the config. It then allocates and locks as
//! much memory as that program needs, together with the pages of the program itself. While `repld`
//! is away, the kernel cannot write back the file systems on its volumes, so the new program must
//! not have to wait for memory. The standby frees one piece each time the new program takes one.
//!
//! Both processes share a socket. The standby writes one line: a [`Readiness`], or an error. Each
//! byte that it reads afterwards frees a piece, and is echoed. It exits when the socket is closed.
//! Programs of different versions use this protocol with each other.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use data_path::reactor::launch::MemorySource;
use data_path::reactor::{available_bytes, data_path_bytes, pool};
use nix::sys::mman::{MlockAllFlags, mlockall, munlockall};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::{Pid, getppid};
use replicator::wire::hello::FEATURE_LEVEL;
use serde::{Deserialize, Serialize};

use crate::config::{Config, Node, size};
use crate::host::program;
use crate::startup;
use crate::tls::identity::Identity;

/// The first argument of a standby. The usual arguments of `repld` follow.
pub const STANDBY_FLAG: &str = "--standby-for-restart";

/// The memory that `repld` needs in addition to its buffer pool: heap, stacks and rings.
const OTHER_BYTES: u64 = 32 << 20;
/// The memory that a standby leaves available, so that it never invokes the OOM killer.
const SPARE_BYTES: u64 = 16 << 20;
/// How long a standby may take to get ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long it may take to free a piece.
const PIECE_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest first line.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// The new program's description of itself and of its config.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Readiness {
    pub version: String,
    pub feature_level: u16,
    pub run_dir: PathBuf,
    pub watchdog: Option<PathBuf>,
}

/// Runs this process as the standby of its parent, until the parent closes standard input.
///
/// # Errors
/// Returns the reason why this program could not replace the parent.
pub fn stand_by(config: &Config, node: &Node) -> Result<(), String> {
    let (me, _) = config.node(&node.name).map_err(|error| error.to_string())?;
    config.replica(me)?;
    Identity::load(config, node).map_err(|error| error.to_string())?;
    startup::check_role(config, node)?;
    if startup::superblock(node).is_none() {
        return Err(format!("cannot read {}", node.meta_path().display()));
    }
    let mut pieces = secure_memory(data_path_bytes(config.policy.memory_bytes) + OTHER_BYTES)?;
    let readiness = Readiness {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: FEATURE_LEVEL,
        run_dir: node.run_dir.clone(),
        watchdog: config.watchdog.as_ref().map(|w| w.device.clone()),
    };
    let mut serve = || -> io::Result<()> {
        let mut out = io::stdout().lock();
        writeln!(out, "{}", serde_json::to_string(&readiness)?)?;
        for byte in io::stdin().lock().bytes() {
            pieces.pop();
            out.write_all(&[byte?])?;
            out.flush()?;
        }
        Ok(())
    };
    serve().map_err(|error| error.to_string())
}

fn secure_memory(bytes: u64) -> Result<Vec<Vec<u8>>, String> {
    let lacking = |left: u64, what: &str| {
        format!(
            "it needs {} of memory beside the running repld, and {what} {}; free some memory, or \
             move the service to another node and restart repld with systemctl",
            size::text(bytes),
            size::text(left)
        )
    };
    if let Some(left) = startup::cgroup_room_bytes(getppid().as_raw())
        && left < bytes + SPARE_BYTES
    {
        return Err(lacking(left, "MemoryMax leaves"));
    }
    // This reads the program into the page cache and keeps it there, and the kernel provides the
    // pages of each later allocation at once. As for the buffer pool, a limit on locked memory is
    // no reason to fail.
    let mut is_locked = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE).is_ok();
    let (mut pieces, mut held) = (Vec::new(), 0);
    while held < bytes {
        // Other programs allocate too, so check before each piece.
        if let Some(left) = available_bytes()
            && held + left < bytes + SPARE_BYTES
        {
            return Err(lacking(held + left, "this host has only"));
        }
        let mut piece = Vec::new();
        if piece.try_reserve_exact(pool::PIECE_BYTES).is_err() {
            // The limit on locked memory may be the cause, so try again without it.
            if std::mem::take(&mut is_locked) && munlockall().is_ok() {
                continue;
            }
            return Err(lacking(held, "the limits allow only"));
        }
        if !is_locked {
            // Filling the piece with a byte other than zero makes the kernel provide its pages.
            piece.resize(pool::PIECE_BYTES, 1);
        }
        pieces.push(std::hint::black_box(piece));
        held += pool::PIECE_BYTES as u64;
    }
    Ok(pieces)
}

/// The parent's handle to a standby. Dropping it ends the standby.
#[derive(Debug)]
pub struct Standby {
    pub(super) socket: UnixStream,
    pub(super) pid: Pid,
}

impl MemorySource for Standby {
    /// Makes the standby free the memory for everything but the buffer pool, without waiting. The
    /// standby then stays that far ahead, so that [`Self::free_piece`] rarely has to wait for it.
    fn free_first_pieces(&self) {
        const PIECES: usize = OTHER_BYTES as usize / pool::PIECE_BYTES;
        // If the standby has exited, its memory is free.
        let _ = (&self.socket).write_all(&[0; PIECES]);
    }

    /// Makes the standby free one more piece, and waits until it has freed one.
    fn free_piece(&self) {
        let mut socket = &self.socket;
        let freed = socket
            .set_read_timeout(Some(PIECE_TIMEOUT))
            .and_then(|()| socket.write_all(&[0]))
            .and_then(|()| socket.read_exact(&mut [0]));
        if freed.is_err() {
            // Do not wait again for a standby that hangs. Its end frees all of its memory.
            self.end();
        }
    }
}

impl Standby {
    /// Starts `program` as the standby of `node`, and blocks until it is ready.
    pub fn start(
        program: &Path,
        config_file: &Path,
        node: &str,
    ) -> Result<(Self, Readiness), String> {
        let spawn = || -> io::Result<Self> {
            let (socket, theirs) = UnixStream::pair()?;
            let theirs = OwnedFd::from(theirs);
            socket.set_read_timeout(Some(READY_TIMEOUT))?;
            let child = Command::new(program)
                .args([STANDBY_FLAG, "--node", node, "--config"])
                .arg(config_file)
                .stdin(theirs.try_clone()?)
                .stdout(theirs.try_clone()?)
                .stderr(theirs)
                .process_group(0)
                .spawn()?;
            let pid = Pid::from_raw(child.id().cast_signed());
            Ok(Self { socket, pid })
        };
        let standby = spawn().map_err(|error| program::start_error(program, &error))?;
        let mut line = String::new();
        let read = BufReader::new((&standby.socket).take(LINE_BYTES_MAX)).read_line(&mut line);
        let why = match (read, serde_json::from_str(&line)) {
            (Ok(_), Ok(readiness)) => return Ok((standby, readiness)),
            (Err(error), _) if error.kind() == io::ErrorKind::WouldBlock => {
                format!("it was not ready within {} s", READY_TIMEOUT.as_secs())
            }
            _ if line.contains(STANDBY_FLAG) => "that version cannot restart in place".to_owned(),
            _ if line.trim().is_empty() => "it exited without a message".to_owned(),
            _ => line.trim().trim_start_matches("repld: ").to_owned(),
        };
        Err(format!("{} would not start: {why}", program.display()))
    }

    fn end(&self) {
        // The standby may have exited. It has not been reaped, so the pid is still its own.
        let _ = self.socket.shutdown(Shutdown::Both);
        let _ = kill(self.pid, Signal::SIGKILL);
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.end();
        reap(self.pid);
    }
}

/// Collects a child's exit status on another thread, because the child may be blocked on a disk.
pub(super) fn reap(child: Pid) {
    let thread = std::thread::Builder::new().name("reaper".into());
    // Without the thread, the child only stays in the process table.
    let _ = thread.spawn(move || waitpid(child, None));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_is_no_standby_is_refused_with_the_reason() {
        // `echo` repeats the flag, as the usage error of an older version does.
        for (program, words) in [
            ("/bin/true", "exited without a message"),
            ("/bin/echo", "cannot restart in place"),
            ("/nonexistent/repld", "does not exist"),
        ] {
            let error = Standby::start(Path::new(program), Path::new("pbx.toml"), "a").unwrap_err();
            assert!(error.contains(words), "{error}");
        }
    }
}
