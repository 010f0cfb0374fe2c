//! Takes and releases write leases through the admin socket.
//!
//! A lease gives one host the right to write a volume. Its owner presents it as the export name of
//! each NBD connection: see [`crate::nbd_client::claim`].

use std::time::Duration;

use replicator::types::{Epoch, RecordId, Seq};
use serde::{Deserialize, Serialize};

use super::AdminError;
use super::client::{Client, ClientError};
pub use super::protocol::Lease;
use super::protocol::{Request, Response};

/// A committed record that the owner of a lease knows of. A cluster that lacks it refuses the
/// claim. Later records compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KnownRecord {
    /// The record's epoch.
    pub epoch: u64,
    /// The record's sequence number.
    pub seq: u64,
}

impl KnownRecord {
    const SEPARATOR: char = '+';

    pub fn of(record: RecordId) -> Self {
        Self {
            epoch: record.epoch.0,
            seq: record.seq.0,
        }
    }

    pub fn id(self) -> RecordId {
        RecordId {
            epoch: Epoch(self.epoch),
            seq: Seq(self.seq),
        }
    }

    /// Returns the export name of a [`Lease`] with this record added.
    #[must_use]
    pub fn added_to(self, export: &str) -> String {
        format!("{export}{}{}.{}", Self::SEPARATOR, self.epoch, self.seq)
    }

    /// Reverses [`Self::added_to`], for a text that may have no record. Returns `None` if the
    /// record is malformed.
    pub fn split(text: &str) -> Option<(&str, Option<Self>)> {
        let Some((export, record)) = text.split_once(Self::SEPARATOR) else {
            return Some((text, None));
        };
        let (epoch, seq) = record.split_once('.')?;
        let (epoch, seq) = (epoch.parse().ok()?, seq.parse().ok()?);
        Some((export, Some(Self { epoch, seq })))
    }
}

/// The reason why a lease was not taken or released.
#[derive(Debug, thiserror::Error)]
pub enum LeaseError {
    /// The Primary runs 0.7.0, and the resource is below feature level 2.
    #[error(
        "this resource has no write leases yet: install this version on all hosts, and run replctl \
         upgrade"
    )]
    Unsupported,
    /// `repld` refused. The code is [`InUse`](super::ExitCode::InUse) if another host has the
    /// volume. `repld` closes the connection after a refusal.
    #[error(transparent)]
    Refused(AdminError),
    /// `repld` did not answer.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Takes the write lease of a volume for the node that `admin` is connected to, and waits at most
/// `timeout` until that is committed. An empty `volume` selects the only one. `take_over` ends the
/// lease of another host even if that host still uses it.
///
/// # Errors
/// See [`LeaseError`].
pub fn take(
    admin: &mut Client,
    volume: &str,
    take_over: bool,
    timeout: Duration,
) -> Result<Lease, LeaseError> {
    let request = Request::TakeLease {
        volume: volume.to_owned(),
        take_over,
        timeout_ms: millis(timeout),
    };
    granted(admin, &request, timeout)
}

/// Takes the write lease for the plain connection whose end in `repld` has this inode (protocol W11).
/// A repeated request returns the same lease.
///
/// # Errors
/// See [`LeaseError`]. The code is [`Usage`](super::ExitCode::Usage) if no later attempt can succeed.
pub fn adopt(
    admin: &mut Client,
    volume: &str,
    socket_inode: u64,
    timeout: Duration,
) -> Result<Lease, LeaseError> {
    let request = Request::AdoptClient {
        volume: volume.to_owned(),
        socket_inode,
        timeout_ms: millis(timeout),
    };
    granted(admin, &request, timeout)
}

fn granted(admin: &mut Client, request: &Request, timeout: Duration) -> Result<Lease, LeaseError> {
    match call(admin, request, timeout)? {
        Response::Lease(lease) => Ok(lease),
        _ => Err(ClientError::Closed.into()),
    }
}

/// Ends the lease that `export` claims, and waits at most `timeout` until that is committed.
/// Succeeds if the lease is over already; a later lease is not affected. `admin` must be connected
/// to the Primary, from its own host or from that of another data node.
///
/// # Errors
/// See [`LeaseError`].
pub fn release(admin: &mut Client, export: &str, timeout: Duration) -> Result<(), LeaseError> {
    let request = Request::ReleaseLease {
        export: export.to_owned(),
        timeout_ms: millis(timeout),
    };
    call(admin, &request, timeout).map(drop)
}

/// Asks for the promotion of a node whose `repld` has ended as Primary (protocol W10).
///
/// # Errors
/// See [`LeaseError`].
pub fn resume(admin: &mut Client, timeout: Duration) -> Result<(), LeaseError> {
    let timeout_ms = millis(timeout);
    call(admin, &Request::Resume { timeout_ms }, timeout).map(drop)
}

fn call(admin: &mut Client, request: &Request, timeout: Duration) -> Result<Response, LeaseError> {
    match admin.request_with_work(request, timeout)? {
        Response::NoLeases {} => Err(LeaseError::Unsupported),
        Response::Error(error) => Err(LeaseError::Refused(error)),
        reply => Ok(reply),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
