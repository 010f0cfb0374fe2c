//! The admin requests of feature level 2, and their answers.
//!
//! They use the same socket and the same line format as a [`Request`](super::Request). They are
//! separate types because that enum is released and exhaustive. [`lease`](super::lease) and
//! [`crate::restart`] have the functions that send them.

use serde::{Deserialize, Serialize};

use super::hold::HoldId;
use super::lease::Lease;
use super::votes::Decision;
use super::{AdminError, ExitCode};
use crate::restart::Restarted;

/// A request, in the form in which it travels over the socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Extension {
    /// Takes a volume's write lease for this node; answers when that is committed.
    TakeLease {
        volume: String,
        take_over: bool,
        timeout_ms: u64,
    },
    /// Ends the lease that an export name claims; answers when that is committed.
    ReleaseLease { export: String, timeout_ms: u64 },
    /// Replaces the program in place; answers just before the old program stops serving.
    Restart { reservation_ms: u32, force: bool },
    /// Answers when the restart that started this program is complete.
    AwaitRestart,
    /// Decides about a witness's vote; answers when that is durable.
    Decide { decision: Decision },
    /// Like `suspend-io`, but the hold ends by itself `limit_ms` after the answer.
    LimitedHold { timeout_ms: u64, limit_ms: u64 },
    /// Like `resume-io`, for the job that got this id.
    EndHold { id: HoldId },
}

impl Extension {
    const VERBS: [&str; 7] = [
        "take-lease",
        "release-lease",
        "restart",
        "await-restart",
        "decide",
        "limited-hold",
        "end-hold",
    ];

    /// Parses a request line. Returns `None` if the line has none of these verbs.
    pub(crate) fn read(line: &[u8]) -> Option<Result<Self, AdminError>> {
        #[derive(Deserialize)]
        struct Verb {
            verb: String,
        }
        let Verb { verb } = serde_json::from_slice(line).ok()?;
        Self::VERBS.contains(&verb.as_str()).then(|| {
            serde_json::from_slice(line).map_err(|error| {
                let text = format!(
                    "cannot read the request; use the same version of replctl and repld: {error}"
                );
                AdminError::new(ExitCode::Failed, text)
            })
        })
    }
}

/// The answer to an [`Extension`]. An error has the same form as in a
/// [`Response`](super::Response).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reply {
    Lease(Lease),
    /// The resource's feature level has no write leases.
    NoLeases {},
    Done {},
    Restarted(Restarted),
    Held {
        id: HoldId,
        notice: Option<String>,
    },
    Error(AdminError),
}
