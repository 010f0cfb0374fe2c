//! Requests for a hold of writes that has a time limit. Nothing here is an interface of this crate.

use std::time::Duration;

use super::client::{Client, ClientError};
pub use super::protocol::HoldId;
use super::protocol::{Request, Response};
use super::{AdminError, ExitCode};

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
    Ok(
        match admin.request_if_supported(&request, Duration::from_millis(timeout_ms))? {
            Some(Response::Held { id, notice }) => Ok((id, notice)),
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
        match admin.request_if_supported(&Request::EndHold { id }, Duration::ZERO)? {
            Some(Response::Done { .. }) => Ok(()),
            other => Err(refusal(other)),
        },
    )
}

fn refusal(reply: Option<Response>) -> AdminError {
    match reply {
        Some(Response::Error(error)) => error,
        _ => AdminError::new(
            ExitCode::Failed,
            "this repld is too old for a hold with a time limit: restart it with the installed version",
        ),
    }
}
