//! The error type of the benchmarks.

use std::io;
use std::path::{Path, PathBuf};

use tools::cluster::ClusterError;

/// An error that ends a benchmark or skips a system.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A file operation failed.
    #[error("can not {what} {}: {source}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// A required program is missing. The fields are its name and its Debian package.
    #[error("{0} is needed; Debian has it in the package {1}")]
    Missing(&'static str, &'static str),
    /// A program ended with an error.
    #[error("{program}: {message}")]
    Program {
        /// The program's name.
        program: String,
        /// The program's error message.
        message: String,
    },
    /// A server does not answer.
    #[error("{0} does not answer: {1}")]
    NotReady(&'static str, String),
    /// This machine lacks something that one of the systems needs.
    #[error("{0}")]
    Unusable(String),
    /// A `repld` cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A cluster could not be aged.
    #[error(transparent)]
    Age(#[from] integration::past::AgeError),
    /// The workspace's programs could not be built.
    #[error(transparent)]
    Build(#[from] integration::BuildError),
    /// The signal handlers could not be installed.
    #[error(transparent)]
    Signals(#[from] tools::demo::DemoError),
    /// A system call failed unexpectedly.
    #[error("{what}: {source}")]
    Os {
        /// The operation.
        what: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// The user pressed Ctrl-C.
    #[error("interrupted")]
    Interrupted,
}

/// Builds a [`BenchError::Io`].
#[must_use]
pub fn io_error(what: &'static str, path: &Path, source: io::Error) -> BenchError {
    let path = path.to_owned();
    BenchError::Io { what, path, source }
}
