//! Reads a file that the config names, such as a key. A mistyped path may lead to a device, a pipe
//! or a disk image, which must neither block the reader nor fill its memory.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::libc;

/// The largest file, in MiB. A distribution's bundle of all public authorities has a quarter of that.
const MIB_MAX: u64 = 1;

/// Returns the contents of a regular file. Any other file, and one that is too large, fails with
/// [`ErrorKind::InvalidInput`].
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let refuse = |why: String| Err(io::Error::new(ErrorKind::InvalidInput, why));
    // The check precedes the open, because opening a device can have an effect, as with a watchdog.
    if !path.metadata()?.is_file() {
        return refuse("it is not a regular file, so correct its path".to_owned());
    }
    let mut options = File::options();
    let file = options
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)?;
    let (mut bytes, bytes_max) = (Vec::new(), MIB_MAX << 20);
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return refuse(format!(
            "it is larger than {MIB_MAX} MiB, so correct its path"
        ));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::Mode;

    use super::*;

    #[test]
    fn a_device_a_pipe_and_a_large_file_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (file, pipe) = (dir.path().join("file"), dir.path().join("pipe"));
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
        File::create(&file).unwrap().set_len(1 << 20).unwrap();
        assert_eq!(read(&file).unwrap().len(), 1 << 20);
        File::create(&file).unwrap().set_len(1 << 30).unwrap();
        for path in [&file, &pipe, dir.path(), Path::new("/dev/zero")] {
            assert_eq!(read(path).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
        let missing = read(&dir.path().join("missing"));
        assert_eq!(missing.unwrap_err().kind(), ErrorKind::NotFound);
    }
}
