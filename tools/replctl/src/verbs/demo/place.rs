//! Finds resources for a small cluster: a directory that supports O_DIRECT, and free loopback
//! ports.

use std::path::{Path, PathBuf};

use repl_base::system::host::probe_direct_io;
use tempfile::TempDir;

use super::error::ClusterError;

/// Creates a temporary directory that supports O_DIRECT. It is placed in `wanted` if given, and
/// otherwise in the first suitable default location.
pub fn scratch_dir(wanted: Option<&Path>) -> Result<TempDir, ClusterError> {
    let candidates = wanted.map_or_else(usual_places, |dir| vec![dir.to_owned()]);
    let mut tried = Vec::new();
    for parent in candidates {
        let attempt = std::fs::create_dir_all(&parent)
            .and_then(|()| tempfile::Builder::new().prefix("repl-").tempdir_in(&parent))
            .and_then(|dir| probe_direct_io(dir.path()).map(|()| dir));
        match attempt {
            Ok(dir) => return Ok(dir),
            Err(error) => tried.push(format!("{} ({error})", parent.display())),
        }
    }
    let tried = tried.join(", ");
    Err(ClusterError::NoDirectIo { tried })
}

fn usual_places() -> Vec<PathBuf> {
    let mut places = Vec::from_iter(std::env::var_os("TMPDIR").map(PathBuf::from));
    places.extend(["/var/tmp", "/tmp"].map(PathBuf::from));
    // The build directory is more likely than the temporary directories to be on a real disk.
    let exe = std::env::current_exe().ok();
    places.extend(exe.as_deref().and_then(Path::parent).map(Path::to_owned));
    places.extend(std::env::current_dir());
    places
}

/// A free loopback TCP port. No other caller of [`Port::reserve`], in any process, gets the same
/// port while this value exists.
#[derive(Debug)]
pub struct Port(repl_base::system::port::Port);

impl Port {
    /// Reserves a free port below the ephemeral port range.
    pub fn reserve() -> Result<Self, ClusterError> {
        let port = repl_base::system::port::Port::reserve();
        port.map(Self)
            .map_err(|source| ClusterError::NoPort { source })
    }

    /// The port's number.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.0.number()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scratch_directory_can_do_direct_io() {
        let dir = scratch_dir(None).expect("some place can");
        probe_direct_io(dir.path()).expect("probed");
        assert_eq!(std::fs::read_dir(dir.path()).expect("readable").count(), 0);
    }

    #[test]
    fn a_directory_that_can_not_is_named() {
        let error = scratch_dir(Some(Path::new("/proc/none"))).expect_err("no files there");
        assert!(error.to_string().contains("/proc/none"), "{error}");
    }
}
