//! Why a node gave no status, as a code for the verdict and as a text for the operator.

use std::{fmt, io};

use super::client_error::ClientError;
use super::hello::WrongAddress;

/// The kind of a failed query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SilenceKind {
    /// The host answers, but nothing listens at the node's address.
    NotListening,
    /// The node is this host's, does not run, and has no metadata: it cannot be started.
    NotCreated,
    /// The node is this host's, does not run, and was created with other volumes than the config
    /// has now. It has not joined yet, so it has to be created again.
    OtherVolumes,
    /// Nothing came back: the host is off or cut off, or the program hangs.
    NoAnswer,
    /// A program answers there, but one of the two sides does not accept the other.
    Refused,
}

impl SilenceKind {
    pub(super) fn of_socket(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => Self::NotListening,
            _ => Self::NoAnswer,
        }
    }
}

/// A failed query of a node's status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Silence {
    /// What happened.
    pub kind: SilenceKind,
    /// The error message.
    pub why: String,
    /// That message without any advice to start the node. Only a verdict knows whether it must stay off.
    pub cause: Box<str>,
    /// Set if the kind is [`SilenceKind::Refused`] because another node has answered.
    pub wrong_address: Option<WrongAddress>,
    /// Whether the kind is [`SilenceKind::Refused`] because the hosts trust different authorities.
    pub has_other_secret: bool,
    /// Whether the kind is [`SilenceKind::Refused`] because the asking host cannot load its own secret.
    pub lacks_identity: bool,
    /// The node whose host could not open a connection. `None` after any other failure.
    pub asked_by: Option<String>,
}

impl Silence {
    pub fn new(kind: SilenceKind, why: String) -> Self {
        Self {
            kind,
            cause: why.as_str().into(),
            why,
            wrong_address: None,
            has_other_secret: false,
            lacks_identity: false,
            asked_by: None,
        }
    }
}

impl From<ClientError> for Silence {
    fn from(error: ClientError) -> Self {
        let kind = match &error {
            ClientError::Absent { source, .. } => SilenceKind::of_socket(source),
            ClientError::OtherNode { .. } => SilenceKind::Refused,
            _ => SilenceKind::NoAnswer,
        };
        Self::new(kind, error.to_string())
    }
}

/// A failure of which only the message is known.
impl From<String> for Silence {
    fn from(why: String) -> Self {
        Self::new(SilenceKind::NoAnswer, why)
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}
