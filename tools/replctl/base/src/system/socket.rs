//! Connects to the Unix socket of a server, whose account can replace that path.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use repl_cluster::host::unix;

use super::anchor::{Anchor, path_of};

/// Follows no link of another account. `timeout` also limits each read and write.
pub fn connect(path: &Path, timeout: Duration) -> io::Result<UnixStream> {
    let (dir, name) = path
        .parent()
        .zip(path.file_name())
        .ok_or(io::ErrorKind::InvalidInput)?;
    let dir = Anchor::open(dir)?;
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let file = open(&dir.path().join(name), flags, Mode::empty())?.into();
    let stream = unix::connect(&path_of(&file), Some(timeout))?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_in_place_of_the_socket_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [socket, link] = ["socket", "link"].map(|name| dir.path().join(name));
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        std::os::unix::fs::symlink(&socket, &link).unwrap();
        let connects = |path: &Path| connect(path, Duration::from_secs(10)).is_ok();
        assert_eq!((connects(&socket), connects(&link)), (true, false));
    }
}
