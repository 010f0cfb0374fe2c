//! The errors of a demo cluster, and the exit codes of `replctl`.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

/// The exit codes of `replctl` that scripts rely on.
pub mod exit {
    /// The command succeeded.
    pub const DONE: i32 = 0;
    /// The command failed for the reason in its message.
    pub const FAILED: i32 = 1;
    /// A usage or config error.
    pub const USAGE: i32 = 2;
    /// The node's `repld` cannot be reached.
    pub const UNREACHABLE: i32 = 3;
    /// A majority of voters cannot be reached, or did not promise.
    pub const NO_QUORUM: i32 = 10;
    /// Another node is Primary.
    pub const OTHER_PRIMARY: i32 = 11;
    /// An NBD client is attached.
    pub const IN_USE: i32 = 12;
    /// No access to up-to-date data.
    pub const NO_DATA: i32 = 17;
}

/// An error from an operation on the cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// An operation on a file or process failed.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The path of the file or program.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// No directory that supports O_DIRECT was found for the stores.
    #[error("no directory supports O_DIRECT (tried {tried}); choose one with --dir")]
    NoDirectIo {
        /// The directories that were tried, each with its error.
        tried: String,
    },
    /// No free loopback port was found.
    #[error("no free TCP port on 127.0.0.1 between 20000 and 32000: {source}")]
    NoPort {
        /// The last attempt's error.
        source: io::Error,
    },
    /// The system's random number generator failed.
    #[error("cannot get random numbers from the system")]
    NoRandomness,
    /// A program is missing.
    #[error("{} is missing: build it with `cargo build --release -p nbd-server -p tools`", path.display())]
    NoProgram {
        /// The expected path of the program.
        path: PathBuf,
    },
    /// `replctl` exited with an unexpected code.
    #[error("`replctl {verb}` on {node}: exit {code}: {message}")]
    Command {
        /// The verb with its arguments.
        verb: String,
        /// The node.
        node: String,
        /// The exit code.
        code: i32,
        /// The command's error message.
        message: String,
    },
    /// A daemon exited unexpectedly, or with an error.
    #[error("repld of {node} exited unexpectedly: {status}; the end of its log:\n{log}")]
    Ended {
        /// The node.
        node: String,
        /// The daemon's exit status.
        status: ExitStatus,
        /// The last lines of its log.
        log: String,
    },
    /// A wait timed out.
    #[error("timed out waiting until {what} ({} s); last state: {last}", bound.as_secs())]
    TooLate {
        /// A description of the awaited condition.
        what: String,
        /// The timeout.
        bound: Duration,
        /// The last observed state.
        last: String,
    },
    /// The output of `status --json` could not be parsed.
    #[error("cannot parse `replctl status --json` of {node}: {source}: {text}")]
    Status {
        /// The node.
        node: String,
        /// The parse error.
        source: serde_json::Error,
        /// The command's output.
        text: String,
    },
    /// The node is not running.
    #[error("{node} is not running")]
    NotRunning {
        /// The node.
        node: String,
    },
    /// A signal such as Ctrl-C interrupted the operation.
    #[error("interrupted")]
    Interrupted,
}
