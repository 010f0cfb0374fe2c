//! Asks `repld` for a restart in place, and waits for the new program's result.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::RESERVATION_MS_DEFAULT;
use crate::admin::client::{Client, ClientError};
use crate::admin::protocol::{Request, Response, Restarted};
use crate::admin::{AdminError, ExitCode};
use crate::config::Node;

/// How long `repld` may take to test the new program and to get the reservation.
const PREPARATION: Duration = Duration::from_secs(90);
/// How long to wait for the new program after the reservation has run out.
const MARGIN: Duration = Duration::from_secs(10);
/// The pause between attempts to reach the new program.
const PAUSE: Duration = Duration::from_millis(20);

/// The settings of a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// How long no other node may be promoted, in milliseconds.
    pub reservation_ms: u32,
    /// Restarts even if that disconnects clients that cannot reconnect, or costs a Primary its
    /// majority although the config does not let it wait.
    pub force: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            reservation_ms: RESERVATION_MS_DEFAULT,
            force: false,
        }
    }
}

/// The reason why a restart did not complete.
#[derive(Debug, thiserror::Error)]
pub enum RestartError {
    /// `repld` refused, and continues as before.
    #[error(transparent)]
    Refused(AdminError),
    /// The old program has stopped, and the new one did not take its place.
    #[error(transparent)]
    Failed(AdminError),
    /// `repld` did not answer the request.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Restarts the `repld` of `node` in place. Returns when the new program runs and, on a Primary,
/// serves again and has released the reservation.
///
/// # Errors
/// See [`RestartError`].
pub fn request(node: &Node, options: &Options) -> Result<Restarted, RestartError> {
    let request = Request::Restart {
        reservation_ms: options.reservation_ms,
        force: options.force,
    };
    let mut admin = Client::connect_to(node)?;
    if let Response::Error(error) = admin.request_with_work(&request, PREPARATION)? {
        return Err(RestartError::Refused(error));
    }
    drop(admin);
    let patience = Duration::from_millis(options.reservation_ms.into()) + MARGIN;
    let deadline = Instant::now() + patience;
    loop {
        // The old program never answers this request: it closes the connection when it ends.
        let left = deadline.saturating_duration_since(Instant::now());
        let answer = Client::connect_to(node)
            .and_then(|mut admin| admin.request_with_work(&Request::AwaitRestart, left));
        match answer {
            Ok(Response::Restarted(restarted)) => return Ok(restarted),
            Ok(Response::Error(error)) => return Err(RestartError::Failed(error)),
            _ if Instant::now() < deadline => sleep(PAUSE),
            _ => {
                let text = format!(
                    "repld has stopped, and the new program did not answer within {} s; see \
                     journalctl -u repld@{}",
                    patience.as_secs(),
                    node.resource
                );
                let error = AdminError::new(ExitCode::Unreachable, text);
                return Err(RestartError::Failed(error));
            }
        }
    }
}
