//! Queries the server of an attached device for its clients and its data.

use std::time::Duration;

use nbd_server::admin;
use nbd_server::nbd::client::{Client, ClientError, Options, Uri};
use nbd_server::unix::{is_bound, listens};

use super::probe::{self, Answer};
use super::state::State;
use super::{Wanted, bytes};
use crate::Failure;

/// How long the server may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// The state of an attached device's connection to its server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Link {
    /// Reads succeed, or wait until a majority is back.
    Whole,
    /// The device is connected, but the server fails reads for all clients.
    Errors,
    /// The server stopped, restarted or is no longer Primary. Only cached data can still be read.
    Lost,
}

/// Probes the device, and asks the server if the probe alone is not conclusive.
pub(super) fn link(state: &State, wanted: &Wanted<'_>) -> Link {
    // A deleted socket file does not end the connections that were made through it.
    let runs = || listens(wanted.socket) || is_bound(wanted.socket);
    match probe::ask(&state.past_cache(), bytes(state.device())) {
        Answer::Data => Link::Whole,
        Answer::Errors if fails(wanted) => Link::Errors,
        Answer::Errors => Link::Lost,
        Answer::Nothing if !runs() || clients(wanted) == Some(0) => Link::Lost,
        Answer::Nothing => Link::Whole,
    }
}

/// Returns the number of NBD connections to the volume. Returns `None` if no `repld` serves the
/// socket, or it does not answer.
pub(super) fn clients(wanted: &Wanted<'_>) -> Option<u32> {
    let admin = wanted.socket.with_file_name("admin.sock");
    let mut client = admin::client::Client::connect(&admin).ok()?;
    client.send(&admin::Request::Status).ok()?;
    let Ok(admin::Response::Status(status)) = client.next(Some(PATIENCE)) else {
        return None;
    };
    // An empty export name selects the only volume.
    let named = |v: &&admin::VolumeStatus| wanted.volume.is_empty() || v.name == wanted.volume;
    status.volumes.iter().find(named)?.nbd_clients
}

/// Opens an NBD connection to the volume, with a short time-out.
pub(super) fn open(wanted: &Wanted<'_>) -> Result<Client, ClientError> {
    let options = Options {
        idle_timeout: Some(PATIENCE),
        ..Options::default()
    };
    Client::connect_with(&Uri::unix(wanted.volume, wanted.socket), &options)
}

/// Returns the reason why the server rejects clients of the volume. Returns `None` if it accepts
/// them or gives no reason.
pub(super) fn refusal(wanted: &Wanted<'_>) -> Option<Failure> {
    let why = match open(wanted).err()? {
        ClientError::Policy { text } | ClientError::Refused { text, .. } => text,
        ClientError::Connect(error) => format!(
            "repld is not listening at {}: {error}; start it",
            wanted.socket.display()
        ),
        _ => return None,
    };
    Some(Failure::Failed(format!(
        "{} cannot be attached: {why}",
        wanted.volume
    )))
}

/// Returns whether the server itself fails reads, as with `on_no_quorum = "io-error"` and no
/// quorum.
fn fails(wanted: &Wanted<'_>) -> bool {
    let read = open(wanted).and_then(|mut client| {
        let block = &mut [0; 4096];
        client.read_at(0, block)
    });
    matches!(read, Err(ClientError::Io(_)))
}

/// Reads chunk `number` of the volume. Returns `None` if the read fails or times out.
pub(super) fn piece(client: &mut Client, number: u64) -> Option<Vec<u8>> {
    let at = number * probe::BYTES as u64;
    let left = client.size().saturating_sub(at);
    let mut data = vec![0; probe::BYTES.min(usize::try_from(left).ok()?)];
    client.read_at(at, &mut data).ok()?;
    Some(data)
}
