//! Queries the server of an attached device for its clients and its data.

use std::path::{Path, PathBuf};
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::queries::report_within;
use repl_cluster::admin;
use repl_cluster::host::unix::{is_bound, listens};
use repl_cluster::nbd_client::{Client, ClientError, Options, Uri};

use super::holder::control;
use super::probe::{self, Answer};
use super::state::State;
use super::{AttachRequest, bytes};

/// How long the server may take to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The state of an attached device's connection to its server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Link {
    /// Reads succeed, or wait until a majority is back.
    Connected,
    /// The device is connected, but the server fails reads for all clients.
    Errors,
    /// The device has no connection, and its I/O waits for a new one.
    Waiting,
    /// The server stopped, restarted or is no longer Primary. Only cached data can still be read.
    Lost,
}

/// Probes the device, and asks the server if the probe alone is not conclusive.
pub(super) fn link(state: &State, request: &AttachRequest<'_>) -> Link {
    if state.failure().is_some() {
        return Link::Lost;
    }
    // A probe of a waiting device would hang, and keep the device open.
    if control::report(state).is_some_and(|report| !report.connected) {
        return Link::Waiting;
    }
    match probe::test_reads(&state.uncached_path(), bytes(state.device())) {
        Answer::Data => Link::Connected,
        Answer::Errors if state.failure().is_none() && fails_reads(request) => Link::Errors,
        Answer::Errors => Link::Lost,
        Answer::Unknown => match control::report(state) {
            Some(report) if !report.connected => Link::Waiting,
            Some(report) if report.remote => Link::Connected,
            _ if !has_no_clients(request.socket, request.volume) => Link::Connected,
            _ if state.is_held() => Link::Waiting,
            _ => Link::Lost,
        },
    }
}

/// Returns the admin socket of the `repld` that has this NBD socket.
pub(super) fn admin_socket(socket: &Path) -> PathBuf {
    socket.with_file_name("admin.sock")
}

/// Returns the status of the `repld` that has this NBD socket, or `None` if it does not answer.
fn status(socket: &Path) -> Option<admin::Status> {
    let mut client = admin::client::Client::connect(&admin_socket(socket)).ok()?;
    report_within(&mut client, TIMEOUT)
}

/// Returns whether the `repld` that has this NBD socket answers as Primary.
pub(super) fn is_primary(socket: &Path) -> bool {
    status(socket).is_some_and(|status| status.role == admin::Role::Primary)
}

/// Returns whether the `repld` that has this NBD socket is a Primary whose I/O is not suspended.
pub(super) fn commits(socket: &Path) -> bool {
    status(socket)
        .is_some_and(|s| s.role == admin::Role::Primary && s.suspended == admin::Suspended::No)
}

/// Returns the Primary according to the `repld` that has this NBD socket.
pub(super) fn primary(socket: &Path) -> Option<String> {
    status(socket)?.primary
}

/// Returns whether the `repld` that has this NBD socket is a Primary in a reserved restart.
pub(super) fn is_restarting(socket: &Path) -> bool {
    let restart = socket.parent().and_then(repl_cluster::restart::current);
    restart.is_some_and(|restart| restart.reserved)
}

/// Returns whether the server has stopped, or reports no connection to the volume.
pub(super) fn has_no_clients(socket: &Path, volume: &str) -> bool {
    // A deleted socket file does not end the connections that were made through it.
    !(listens(socket) || is_bound(socket)) || clients(socket, volume) == Some(0)
}

/// Returns the number of NBD connections to the volume. Returns `None` if no `repld` serves the
/// socket, or it does not answer.
pub(super) fn clients(socket: &Path, volume: &str) -> Option<u32> {
    volume_status(socket, volume)?.nbd_clients
}

fn volume_status(socket: &Path, volume: &str) -> Option<admin::VolumeStatus> {
    // An empty export name selects the only volume.
    let named = |v: &admin::VolumeStatus| volume.is_empty() || v.name == volume;
    status(socket)?.volumes.into_iter().find(named)
}

/// Returns whether the config of the `repld` that has this NBD socket makes the volume read-only.
pub(super) fn is_read_only(socket: &Path, volume: &str) -> bool {
    volume_status(socket, volume).is_some_and(|volume| volume.read_only == Some(true))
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
    Some(failed!("{} cannot be attached: {why}", request.volume))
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

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn a_server_that_listens_but_gives_no_status_may_have_clients() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("nbd.sock");
        assert!(has_no_clients(&socket, "db"));
        let why = refusal(&crate::attach::tests::request("db", &socket)).unwrap();
        assert!(why.to_string().contains("not listening"), "{why}");
        let _server = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        assert!(!has_no_clients(&socket, "db"));
        assert!(!is_primary(&socket) && !is_restarting(&socket));
    }
}
