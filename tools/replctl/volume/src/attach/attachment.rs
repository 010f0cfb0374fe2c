//! The record of a device's write lease.

use std::path::PathBuf;

use repl_cluster::admin::lease::Lease;
use repl_cluster::host::bounded;
use repl_cluster::node::attached::Setup;
use serde::{Deserialize, Serialize};

use super::state::State;

/// The config file and the node that a device was attached with.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) config: PathBuf,
    pub(super) node: String,
}

/// A device's write lease, and all that its holder needs to use it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Attachment {
    pub(super) lease: Lease,
    /// The NBD socket of the `repld` that granted the lease.
    pub(super) socket: PathBuf,
    pub(super) block_size: u32,
    /// Where to find the other hosts, if the device may follow the Primary to them.
    pub(super) follows: Option<Origin>,
    /// The use of the device that `nbd-client` has begun, if it was adopted. It stands in for the
    /// identifier, which such a device lacks.
    #[serde(default)]
    pub(super) adopted: Option<Setup>,
}

impl Attachment {
    /// Reads the device's lease from its record.
    pub(super) fn of(state: &State) -> Option<Self> {
        serde_json::from_slice(&bounded::read(state.lease()).ok()?).ok()
    }
}
