//! The error of a command.

use replicator::io::AdminError as Refusal;
use serde::{Deserialize, Serialize};

/// The reason why a request was refused or failed. The data thread, the control thread and the
/// socket all use this type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct AdminError {
    /// The exit code for `replctl`.
    pub code: ExitCode,
    /// The cause and the remedy, on one line.
    pub message: String,
}

/// The longest error message, in bytes. It fits into a line even if JSON escapes every character.
const MESSAGE_BYTES_MAX: usize = 4096;

impl AdminError {
    /// Creates an error. The message may quote a client's input, so control characters are replaced
    /// and an overlong message is truncated.
    pub fn new(code: ExitCode, message: impl Into<String>) -> Self {
        let mut message = message.into().replace(char::is_control, " ");
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
            message.push_str("...");
        }
        Self { code, message }
    }

    /// Gives a refusal of the core its exit code and its words.
    pub fn refusal(error: &Refusal, word: Wording) -> Self {
        match error {
            Refusal::Failed(why) => Self::new(ExitCode::Failed, word(why)),
            Refusal::NoQuorum(why) => Self::new(ExitCode::NoQuorum, word(why)),
            Refusal::OtherPrimary(why) => Self::new(ExitCode::OtherPrimary, word(why)),
            Refusal::NoData(why) => Self::new(ExitCode::NotUpToDate, word(why)),
        }
    }
}

/// Puts a refusal or a log line of the core into words, with the commands of its remedy.
pub type Wording = fn(&replicator::next_step::Message) -> String;

/// The exit codes of `replctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[repr(u8)]
pub enum ExitCode {
    /// The command succeeded.
    Done = 0,
    /// The command failed; the message has the reason.
    Failed = 1,
    /// Usage or config error.
    Usage = 2,
    /// This node's `repld` cannot be reached.
    Unreachable = 3,
    /// A majority of the voters is unreachable, or did not promise.
    NoQuorum = 10,
    /// Another node is Primary.
    OtherPrimary = 11,
    /// In use: an NBD client is attached.
    InUse = 12,
    /// No access to up-to-date data.
    NotUpToDate = 17,
}

impl ExitCode {
    /// All exit codes.
    pub const ALL: [Self; 8] = [
        Self::Done,
        Self::Failed,
        Self::Usage,
        Self::Unreachable,
        Self::NoQuorum,
        Self::OtherPrimary,
        Self::InUse,
        Self::NotUpToDate,
    ];
}

impl From<ExitCode> for u8 {
    fn from(code: ExitCode) -> Self {
        code as Self
    }
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(u8::from(code))
    }
}

/// A number that is not an exit code of `replctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not an exit code of replctl")]
pub struct UnknownExitCode(u8);

impl TryFrom<u8> for ExitCode {
    type Error = UnknownExitCode;

    fn try_from(code: u8) -> Result<Self, UnknownExitCode> {
        Self::ALL
            .into_iter()
            .find(|known| u8::from(*known) == code)
            .ok_or(UnknownExitCode(code))
    }
}
