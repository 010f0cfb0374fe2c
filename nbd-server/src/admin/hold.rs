//! Requests for a hold of writes that has a time limit. Nothing here is an interface of this crate.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::client::{Client, ClientError};
use super::extension::{Extension, Reply};
use super::{AdminError, ExitCode};

/// Identifies one uninterrupted hold. It is random, so no other node or process has the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldId(pub(crate) u64);

impl fmt::Display for HoldId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for HoldId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = u64::from_str_radix(text.trim(), 16).map(Self);
        id.map_err(|_| "use the id that replctl suspend-io --max-hold has printed")
    }
}

/// The answer of `repld`, or the reason why there is none.
type Answer<T> = Result<Result<T, AdminError>, ClientError>;

/// Holds writes for at most `limit_ms`. Returns the hold's id, and a notice for the operator.
///
/// # Errors
/// Fails if `repld` does not answer.
pub fn begin(
    admin: &mut Client,
    timeout_ms: u64,
    limit_ms: u64,
) -> Answer<(HoldId, Option<String>)> {
    let request = Extension::LimitedHold {
        timeout_ms,
        limit_ms,
    };
    Ok(
        match admin.call_extension(&request, Duration::from_millis(timeout_ms))? {
            Some(Reply::Held { id, notice }) => Ok((id, notice)),
            other => Err(refusal(other)),
        },
    )
}

/// Ends a hold. `repld` refuses unless the hold has lasted until now.
///
/// # Errors
/// Fails if `repld` does not answer.
pub fn end(admin: &mut Client, id: HoldId) -> Answer<()> {
    Ok(
        match admin.call_extension(&Extension::EndHold { id }, Duration::ZERO)? {
            Some(Reply::Done {}) => Ok(()),
            other => Err(refusal(other)),
        },
    )
}

fn refusal(reply: Option<Reply>) -> AdminError {
    match reply {
        Some(Reply::Error(error)) => error,
        _ => AdminError::new(
            ExitCode::Failed,
            "this repld is too old for a hold with a time limit: restart it with the installed version",
        ),
    }
}
