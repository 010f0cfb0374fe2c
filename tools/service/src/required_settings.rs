//! The settings that `protect` adds and `check` recommends, and the feature levels that they need.

use repl_cluster::admin::{Connection, Report};
use repl_cluster::config::{Config, NodeRole};
use replicator::wire::frame::vote::EXEMPTION_LEVEL;

/// A service survives a pause of 3 s with this lease, and is back within 8 s of a power cut.
pub const LEASE_MS: u32 = 4500;

/// From this feature level on, no host can have a version that refuses `carry`, `compare` or
/// `spare_addresses`.
const KEYS_LEVEL: u16 = 7;
/// The groups of those keys, as the subject of a refusal.
pub const FILE_KEYS: &str = "carry and compare";
pub const NETWORK_KEYS: &str = "other_gateways and network_move_wait_ms";
pub const RECOVERY_KEYS: &str = "recover_calls and --recover-calls";
pub const SPARE_KEYS: &str = "spare_addresses";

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

/// Returns the resource's feature level. The first promotion chooses the one that all nodes support.
pub fn usable_level(report: &Report) -> Option<u16> {
    match report.epoch {
        0 => {
            let peers = report
                .peers
                .iter()
                .filter(|p| p.connection == Connection::Connected);
            peers.filter_map(|peer| peer.feature_level).min()
        }
        _ => report.feature_level,
    }
}

/// Returns the remedy unless every host can read these `keys`, now and later.
pub fn keys_obstacle(report: &Report, keys: &str) -> Option<String> {
    keys_obstacle_at(usable_level(report)?, keys)
}

pub fn keys_obstacle_at(level: u16, keys: &str) -> Option<String> {
    (level < KEYS_LEVEL).then(|| {
        format!(
            "{keys} need feature level {KEYS_LEVEL}: update all nodes, also the witness, and run \
             replctl upgrade on the Primary"
        )
    })
}

/// Returns the remedy if the resource's feature level is too low for `continue_alone`.
pub fn level_obstacle(report: &Report) -> Option<String> {
    (usable_level(report)? < EXEMPTION_LEVEL).then(|| {
        format!(
            "{CONTINUE_ALONE} has no effect below feature level {EXEMPTION_LEVEL}: update all \
             nodes, also the witness, and run replctl upgrade on the Primary"
        )
    })
}
