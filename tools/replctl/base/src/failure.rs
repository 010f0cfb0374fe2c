//! The error type of all verbs, with its message and exit code.

mod create;

use repl_cluster::admin::client::ClientError;
use repl_cluster::admin::protocol::Response;
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::ConfigError;

pub use create::CreateError;

/// Formats a [`Failure::Failed`].
#[macro_export]
macro_rules! failed {
    ($($words:tt)+) => { $crate::Failure::Failed(format!($($words)+)) };
}

/// Formats a [`Failure::Usage`].
#[macro_export]
macro_rules! usage {
    ($($words:tt)+) => { $crate::Failure::Usage(format!($($words)+)) };
}

/// Returns from the function with the error of [`failed!`].
#[macro_export]
macro_rules! bail {
    ($($words:tt)+) => { return Err($crate::failed!($($words)+)) };
}

/// The reason why a verb failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The command line is invalid. The text has the remedy.
    #[error("{0}")]
    Usage(String),
    /// The config file cannot be read or is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The config has no peer of the given name.
    #[error("there is no peer {name:?}; the peers of {node} are {known}")]
    NoSuchPeer {
        /// The name that was given.
        name: String,
        /// The node on which the command ran.
        node: String,
        /// The names of that node's peers, separated by commas.
        known: String,
    },
    /// `repld` did not answer.
    #[error(transparent)]
    Daemon(#[from] ClientError),
    /// `repld` rejected the request.
    #[error(transparent)]
    Refused(#[from] AdminError),
    /// The response of `repld` does not match the request.
    #[error("unexpected answer from repld; use the same version of replctl and repld")]
    UnexpectedAnswer,
    /// `create` failed.
    #[error(transparent)]
    Create(#[from] CreateError),
    /// Writing to stdout failed.
    #[error("cannot write to stdout: {0}")]
    Output(std::io::Error),
    /// Any other failure, with its message.
    #[error("{0}")]
    Failed(String),
}

impl Failure {
    /// Returns the failure for a response other than the expected one.
    pub fn of(response: Response) -> Self {
        match response {
            Response::Error(error) => error.into(),
            _ => Self::UnexpectedAnswer,
        }
    }

    /// Returns the exit code of `replctl` for this failure.
    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Usage(_) | Self::Config(_) | Self::NoSuchPeer { .. } => ExitCode::Usage,
            Self::Create(CreateError::Config(_) | CreateError::OtherNode { .. })
            | Self::Daemon(ClientError::OtherNode { .. }) => ExitCode::Usage,
            Self::Daemon(_) => ExitCode::Unreachable,
            Self::Refused(error) => error.code,
            _ => ExitCode::Failed,
        }
    }

    /// Returns the message as a single line, with each run of whitespace collapsed.
    pub fn line(&self) -> String {
        crate::text::line(Vec::from_iter(self.to_string().split_whitespace()).join(" "))
    }
}
