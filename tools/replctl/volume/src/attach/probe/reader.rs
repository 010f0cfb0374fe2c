//! The child process of a probe: `replctl read-device PATH CHUNK` copies one chunk to stdout.
//!
//! The shell agents run it too.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::libc;

/// The size of one read. It is a multiple of every block size, and covers a file system's
/// superblock.
pub(in crate::attach) const BYTES: usize = 32 << 10;

/// The exit code for an I/O error of the device. No panic, loader or shell uses this code.
pub(super) const DEVICE_FAILED: u8 = 74;
/// The exit code for an error that proves nothing about the device.
const READER_FAILED: u8 = 1;

/// A buffer that is aligned for direct I/O.
#[repr(align(4096))]
struct Chunk([u8; BYTES]);

/// Returns the command that reads chunk `number`, also after an update has replaced this program.
pub(super) fn command(path: &Path, number: u64) -> Command {
    // The program of the unit tests would take the arguments for names of tests, and succeed.
    let mut command = Command::new(if cfg!(test) {
        "false"
    } else {
        "/proc/self/exe"
    });
    command.arg0("replctl").arg("read-device").arg(path);
    command.arg(number.to_string()).stderr(Stdio::null());
    command
}

/// Runs the reader, and returns its exit code.
pub fn read_device(path: &Path, number: u64) -> u8 {
    copy(path, number).err().unwrap_or(0)
}

fn copy(path: &Path, number: u64) -> Result<(), u8> {
    let offset = number.saturating_mul(BYTES as u64);
    i64::try_from(offset.saturating_add(BYTES as u64)).map_err(|_| READER_FAILED)?;
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_DIRECT);
    let device = options.open(path).map_err(|error| code_of_open(&error))?;
    let mut chunk = Chunk([0; BYTES]);
    let read = device.read_at(&mut chunk.0, offset);
    let length = read.map_err(|error| code_of_read(&error))?;
    let mut stdout = io::stdout();
    let written = stdout.write_all(&chunk.0[..length]);
    written
        .and_then(|()| stdout.flush())
        .map_err(|_| READER_FAILED)
}

/// The file of an nbdfuse that has exited already fails to open. A missing path proves nothing,
/// because this process may be in another mount namespace.
fn code_of_open(error: &io::Error) -> u8 {
    match error.raw_os_error() {
        Some(libc::EIO | libc::ENXIO | libc::ENOTCONN | libc::ECONNABORTED) => DEVICE_FAILED,
        _ => READER_FAILED,
    }
}

/// nbdfuse passes on any error of libnbd, which has `EINVAL` for a dead connection. The request is
/// aligned, so it cannot cause that error.
fn code_of_read(error: &io::Error) -> u8 {
    match error.raw_os_error() {
        Some(libc::ENOMEM | libc::EAGAIN | libc::EINTR | libc::EFAULT | libc::EACCES) => {
            READER_FAILED
        }
        _ => DEVICE_FAILED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_or_a_denial_is_no_error_of_the_device() {
        let error = io::Error::from_raw_os_error;
        for number in [
            libc::EMFILE,
            libc::ENOMEM,
            libc::EPERM,
            libc::ENOENT,
            libc::EINVAL,
        ] {
            assert_eq!(code_of_open(&error(number)), READER_FAILED, "{number}");
        }
        assert_eq!(code_of_read(&error(libc::ENOMEM)), READER_FAILED);
        assert_eq!(code_of_open(&error(libc::ENOTCONN)), DEVICE_FAILED);
        assert_eq!(code_of_read(&error(libc::EIO)), DEVICE_FAILED);
    }
}
