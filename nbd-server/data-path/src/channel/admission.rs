//! The grounds on which an NBD client is served.
//!
//! The control thread decides from a snapshot, which may be out of date. So the grounds travel with
//! the connection, and the data thread checks them again.

use replicator::types::VolumeId;

use super::client_id::ClientId;

/// Why the control thread has accepted a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// The client has no claim.
    Plain {
        /// The export that the client chose.
        volume: VolumeId,
        /// The client, or `None` if W5 does not apply: the config lets all clients write, or none.
        client: Option<ClientId>,
    },
    /// The client's claim was accepted, and has opened this writer.
    Writer(Opening),
}

/// Identifies a writer from its opening until its socket reaches the data thread. The control
/// thread chooses it, so that it can abandon a writer without having seen the answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opening(pub u64);
