//! The settings that `protect` adds and `check` recommends.

use repl_cluster::config::{Config, NodeRole};

/// A service survives a pause of 3 s with this lease, and is back within 8 s of a power cut.
pub const LEASE_MS: u32 = 4500;

pub const CONTINUE_ALONE: &str = "continue_alone";

/// Whether the layout can leave the lease of a single host resting on a witness.
pub fn has_last_host(config: &Config) -> bool {
    let hosts = config
        .nodes
        .iter()
        .filter(|n| n.role == NodeRole::Data)
        .count();
    hosts <= 2 && hosts < config.nodes.len()
}
