//! What the server says of an attached device: its own word on who is connected, and what it serves.

use std::time::Duration;

use nbd_server::admin;
use nbd_server::nbd::client::{Client, ClientError, Options, Uri};
use nbd_server::unix::{is_bound, listens};

use super::probe::{self, Answer};
use super::state::State;
use super::{Wanted, bytes};
use crate::Failure;

/// How long it may take to answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// What an attached device has of its server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Link {
    /// Answers, or it waits for some, as long as there is no majority.
    Whole,
    /// The errors that the server has for everybody.
    Errors,
    /// Nothing any more, whatever is left in caches: the server ended, was restarted, or is no longer Primary.
    Lost,
}

/// Looks at it.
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

/// How many connections a volume has. `None` where that is not known: no `repld` serves this socket, or it does not answer.
pub(super) fn clients(wanted: &Wanted<'_>) -> Option<u32> {
    let admin = wanted.socket.with_file_name("admin.sock");
    let mut client = admin::client::Client::connect(&admin).ok()?;
    client.send(&admin::Request::Status).ok()?;
    let Ok(admin::Response::Status(status)) = client.next(Some(PATIENCE)) else {
        return None;
    };
    // The export without a name is the volume where there is only one.
    let named = |v: &&admin::VolumeStatus| wanted.volume.is_empty() || v.name == wanted.volume;
    status.volumes.iter().find(named)?.nbd_clients
}

/// A connection to the export, for a look at it.
pub(super) fn open(wanted: &Wanted<'_>) -> Result<Client, ClientError> {
    let options = Options {
        idle_timeout: Some(PATIENCE),
        ..Options::default()
    };
    Client::connect_with(&Uri::unix(wanted.volume, wanted.socket), &options)
}

/// Why the server lets no client have the volume; `None` if it does, or does not say.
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

/// Whether it answers reads with errors itself, as without a majority where `on_no_quorum` is "io-error".
fn fails(wanted: &Wanted<'_>) -> bool {
    let read = open(wanted).and_then(|mut client| {
        let block = &mut [0; 4096];
        client.read_at(0, block)
    });
    matches!(read, Err(ClientError::Io(_)))
}

/// A piece of the volume; `None` if it can not be read in time.
pub(super) fn piece(client: &mut Client, number: u64) -> Option<Vec<u8>> {
    let at = number * probe::BYTES as u64;
    let left = client.size().saturating_sub(at);
    let mut data = vec![0; probe::BYTES.min(usize::try_from(left).ok()?)];
    client.read_at(at, &mut data).ok()?;
    Some(data)
}
