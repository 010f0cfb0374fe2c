//! Reads the settings of other programs, whose accounts may put anything at those paths.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::libc;

/// Returns at most `bytes_max` of a regular file. Opens no device or pipe, and waits for no lease.
///
/// Links are followed, as the other program follows them. So the caller may parse or compare the
/// text, but must not give it to another account.
///
/// # Errors
/// Fails if the path leads to no regular file that can be read at once.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<String> {
    let open = |path: &Path, flags| File::options().read(true).custom_flags(flags).open(path);
    let place = open(path, libc::O_PATH)?;
    let facts = place.metadata()?;
    if !facts.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let same = format!("/proc/self/fd/{}", place.as_raw_fd());
    let (file, mut bytes) = (open(same.as_ref(), libc::O_NONBLOCK)?, Vec::new());
    // A read of a file such as /proc/kmsg has an effect. Those files have the length 0.
    file.take(facts.len().min(bytes_max))
        .read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_is_read_and_only_up_to_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let [file, pipe] = ["file", "pipe"].map(|name| dir.path().join(name));
        std::fs::write(&file, "abcdef").unwrap();
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(read(&file, 4).unwrap(), "abcd");
        assert_eq!(read("/proc/self/status".as_ref(), 4).unwrap(), "");
        assert!(read(&pipe, 4).is_err() && read("/dev/zero".as_ref(), 4).is_err());
    }
}
