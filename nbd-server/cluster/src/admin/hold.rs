//! Requests for a hold of writes that has a time limit. Nothing here is an interface of this crate.

use std::time::Duration;

use super::AdminError;
use super::client::{Client, ClientError};
pub use super::protocol::HoldId;
use super::protocol::{Request, Response};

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
    let request = Request::LimitedHold {
        timeout_ms,
        limit_ms,
    };
    match admin.request_with_work(&request, Duration::from_millis(timeout_ms))? {
        Response::Held { id, notice } => Ok(Ok((id, notice))),
        other => refusal(other),
    }
}

/// Ends a hold. `repld` refuses unless the hold has lasted until now.
///
/// # Errors
/// Fails if `repld` does not answer.
pub fn end(admin: &mut Client, id: HoldId) -> Answer<()> {
    match admin.request_with_work(&Request::EndHold { id }, Duration::ZERO)? {
        Response::Done { .. } => Ok(Ok(())),
        other => refusal(other),
    }
}

fn refusal<T>(reply: Response) -> Answer<T> {
    match reply {
        Response::Error(error) => Ok(Err(error)),
        _ => Err(ClientError::Closed),
    }
}
