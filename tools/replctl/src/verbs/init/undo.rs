//! Proposes an undo file.
//!
//! The proposal is only printed. Each host may run `init`, and all must write the same file whatever
//! their free space. And a script that does not ask for undo must not reserve its space.

use repl_cluster::config::{Config, Node, NodeRole, size};
use repl_cluster::host::shell::quoted;
use repl_volume::undo::sizing::size_within;

/// Stands for the proposal on a short screen.
pub(super) const HINT: &str =
    "Undo is off until replctl protect, or [undo] in the config, turns it on.\n";

/// Returns the paragraph with the proposal.
pub(super) fn proposal(config: &Config, me: &Node, on_one_host: bool) -> String {
    let data_nodes = config.nodes.iter().filter(|n| n.role == NodeRole::Data);
    let sharers = if on_one_host {
        data_nodes.count() as u64
    } else {
        1
    };
    // The disk of a witness says nothing about those of the data nodes.
    let free_bytes = repl_check::free_bytes(&me.data_dir).filter(|_| me.role == NodeRole::Data);
    proposal_within(config, free_bytes.unwrap_or(u64::MAX) / sharers)
}

/// Proposes at most half of the space that full stores, a full resync and the journal leave.
fn proposal_within(config: &Config, free_bytes: u64) -> String {
    let data_bytes: u64 = config.volumes.iter().map(|v| v.size_bytes).sum();
    let files = config.volumes.iter().filter(|v| v.store.is_none());
    let store_bytes: u64 = files.map(|v| v.size_bytes).sum();
    let room_bytes =
        free_bytes.saturating_sub(store_bytes + data_bytes + config.journal.size_bytes);
    let about = "\nUndo, which keeps the volumes as they were minutes or days ago, is off.";
    match size_within(data_bytes, room_bytes / 2) {
        Some(bytes) => format!(
            "{about}\nTo turn it on, add these lines to {} on every host,\nand run replctl adjust \
             where repld runs:\n[undo]\nsize = \"{}\"\n",
            quoted(&config.file.to_string_lossy()),
            size::format(bytes)
        ),
        None => format!("{about}\nThis disk has no room for it: see undo_dir in man pbx.toml.\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proposal_leaves_room_for_full_stores_and_a_resync() {
        let config = repl_testing::Site::new("a").config;
        assert!(proposal_within(&config, 56 << 20).ends_with("\n[undo]\nsize = \"16MiB\"\n"));
        assert!(proposal_within(&config, 55 << 20).contains("no room"));
    }
}
