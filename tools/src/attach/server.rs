//! Queries the server of an attached device for its clients and its data.

use std::time::Duration;

use nbd_server::admin;
use nbd_server::nbd::client::{Client, ClientError, Options, Uri};
use nbd_server::unix::{is_bound, listens};

use super::probe::{self, Answer};
use super::state::State;
use super::{AttachRequest, bytes};
use crate::Failure;

/// How long the server may take to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The state of an attached device's connection to its server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Link {
    /// Reads succeed, or wait until a majority is back.
    Connected,
    /// The device is connected, but the server fails reads for all clients.
    Errors,
    /// The server stopped, restarted or is no longer Primary. Only cached data can still be read.
    Lost,
}

/// Probes the device, and asks the server if the probe alone is not conclusive.
pub(super) fn link(state: &State, request: &AttachRequest<'_>) -> Link {
    // A deleted socket file does not end the connections that were made through it.
    let runs = || listens(request.socket) || is_bound(request.socket);
    match probe::test_reads(&state.uncached_path(), bytes(state.device())) {
        Answer::Data => Link::Connected,
        Answer::Errors if fails_reads(request) => Link::Errors,
        Answer::Errors => Link::Lost,
        Answer::TimedOut if !runs() || clients(request) == Some(0) => Link::Lost,
        Answer::TimedOut => Link::Connected,
    }
}

/// Returns the number of NBD connections to the volume. Returns `None` if no `repld` serves the
/// socket, or it does not answer.
pub(super) fn clients(request: &AttachRequest<'_>) -> Option<u32> {
    let admin = request.socket.with_file_name("admin.sock");
    let mut client = admin::client::Client::connect(&admin).ok()?;
    client.send(&admin::Request::Status).ok()?;
    let Ok(admin::Response::Status(status)) = client.next(Some(TIMEOUT)) else {
        return None;
    };
    // An empty export name selects the only volume.
    let named = |v: &&admin::VolumeStatus| request.volume.is_empty() || v.name == request.volume;
    status.volumes.iter().find(named)?.nbd_clients
}

/// Opens an NBD connection to the volume, with a short time-out.
pub(super) fn open(request: &AttachRequest<'_>) -> Result<Client, ClientError> {
    let options = Options {
        idle_timeout: Some(TIMEOUT),
        ..Options::default()
    };
    Client::connect_with(&Uri::unix(request.volume, request.socket), &options)
}

/// Returns the reason why the server rejects clients of the volume. Returns `None` if it accepts
/// them or gives no reason.
pub(super) fn refusal(request: &AttachRequest<'_>) -> Option<Failure> {
    let why = match open(request).err()? {
        ClientError::Policy { text } | ClientError::Refused { text, .. } => text,
        ClientError::Connect(error) => format!(
            "repld is not listening at {}: {error}; start it",
            request.socket.display()
        ),
        _ => return None,
    };
    Some(Failure::Failed(format!(
        "{} cannot be attached: {why}",
        request.volume
    )))
}

/// Returns whether the server itself fails reads, as with `on_no_quorum = "io-error"` and no
/// quorum.
fn fails_reads(request: &AttachRequest<'_>) -> bool {
    let read = open(request).and_then(|mut client| {
        let block = &mut [0; 4096];
        client.read_at(0, block)
    });
    matches!(read, Err(ClientError::Io(_)))
}

/// Reads chunk `number` of the volume. Returns `None` if the read fails or times out.
pub(super) fn read_chunk(client: &mut Client, number: u64) -> Option<Vec<u8>> {
    let at = number * probe::BYTES as u64;
    let left = client.size().saturating_sub(at);
    let mut data = vec![0; probe::BYTES.min(usize::try_from(left).ok()?)];
    client.read_at(at, &mut data).ok()?;
    Some(data)
}
