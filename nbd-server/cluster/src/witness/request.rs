//! The requests that a node can send to the witness.

use serde::{Deserialize, Serialize};

/// A request over the network. The first two are those of [`crate::admin::protocol::Request`].
#[derive(Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case")]
pub enum WitnessRequest {
    Status,
    Watch,
    /// Replaces the cluster's authorities and the witness's certificates.
    Renew {
        enrolment: String,
    },
}
