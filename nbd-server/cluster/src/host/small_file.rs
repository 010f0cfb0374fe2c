//! Reads a file that the config names, such as a key. A mistyped path may lead to a device, a pipe
//! or a disk image, which must neither block the reader nor fill its memory.

use std::io::{self, ErrorKind};
use std::path::Path;

use super::bounded;

/// The largest file, in MiB. A distribution's bundle of all public authorities has a quarter of that.
const MIB_MAX: u64 = 1;

/// Returns the contents of a regular file. Any other file, and one that is too large, fails with
/// [`ErrorKind::InvalidInput`].
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    bounded::read_within(path, MIB_MAX).map_err(|error| match error.kind() {
        ErrorKind::InvalidInput => {
            io::Error::new(error.kind(), format!("{error}, so correct its path"))
        }
        _ => error,
    })
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::Mode;

    use std::fs::File;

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
