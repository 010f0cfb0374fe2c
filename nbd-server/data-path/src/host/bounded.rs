//! Reads whole files within a limit. A wrong path may lead to a device, a pipe or a disk image, which
//! must neither block the reader nor fill its memory.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::libc;

/// The usual limit. A mount table with 100,000 mounts has a third of that.
pub const MIB_MAX: u64 = 64;

fn refuse<T>(why: String) -> io::Result<T> {
    Err(io::Error::new(ErrorKind::InvalidInput, why))
}

fn too_large<T>(mib_max: u64) -> io::Result<T> {
    refuse(format!("it is larger than {mib_max} MiB"))
}

/// Returns the contents of a regular file. A link to `/dev/null`, as for a masked unit, is empty.
///
/// # Errors
/// Any other file, and one above `mib_max`, fails with [`ErrorKind::InvalidInput`].
pub fn read_within(path: &Path, mib_max: u64) -> io::Result<Vec<u8>> {
    // The check precedes the open, because opening a device can have an effect, as with a watchdog.
    let facts = path.metadata()?;
    if facts.file_type().is_char_device() && facts.rdev() == libc::makedev(1, 3) {
        return Ok(Vec::new());
    } else if !facts.is_file() {
        return refuse("it is not a regular file".to_owned());
    } else if facts.len() > mib_max << 20 {
        return too_large(mib_max);
    }
    let mut options = File::options();
    let file = options.read(true).custom_flags(libc::O_NONBLOCK);
    // The files of /proc show no length.
    let room = usize::try_from(facts.len()).unwrap_or(0).max(1024);
    collect(file.open(path)?, Vec::with_capacity(room), mib_max)
}

fn collect(input: impl Read, mut bytes: Vec<u8>, mib_max: u64) -> io::Result<Vec<u8>> {
    match input.take((mib_max << 20) + 1).read_to_end(&mut bytes)? as u64 > mib_max << 20 {
        true => too_large(mib_max),
        false => Ok(bytes),
    }
}

/// Returns the rest of an open input.
///
/// # Errors
/// Fails also if that is above [`MIB_MAX`].
pub fn rest_of(input: impl Read) -> io::Result<Vec<u8>> {
    collect(input, Vec::new(), MIB_MAX)
}

/// Like [`read_within`], with [`MIB_MAX`].
///
/// # Errors
/// As there.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_within(path.as_ref(), MIB_MAX)
}

/// Like [`read`], for text.
///
/// # Errors
/// Fails also if the file is not UTF-8.
pub fn text(path: impl AsRef<Path>) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_a_blocking_or_a_large_input_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let [pipe, large] = ["pipe", "large"].map(|name| dir.path().join(name));
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        File::create(&large).unwrap().set_len(1 << 20).unwrap();
        assert_eq!(read_within(&large, 1).unwrap().len(), 1 << 20);
        File::create(&large).unwrap().set_len(1 << 40).unwrap();
        for path in [&pipe, &large, Path::new("/dev/zero"), dir.path()] {
            assert_eq!(read(path).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
        rest_of(io::repeat(0)).unwrap_err();
        assert_eq!(text("/dev/null").unwrap(), "");
        assert!(text("/proc/self/status").unwrap().starts_with("Name:"));
    }
}
