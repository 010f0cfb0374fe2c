//! Nodes with different feature levels in one cluster.

use replicator::wire::hello::FEATURE_LEVEL;

use super::*;

/// Returns a cluster in which A is Primary of a resource at level 0, as an older version has created
/// it. All nodes run this version by now.
pub(super) fn at_level_zero(seed: u64) -> Cluster {
    let mut c = Cluster::new(seed, Options::default());
    c.nodes[C].level = 0;
    c.run_for(SECOND);
    c.must_promote(A);
    c.until_caught_up(A);
    c.crash(C, KILL);
    c.nodes[C].level = FEATURE_LEVEL;
    c.restart_and_catch_up(A, C);
    c.run_for(SECOND);
    c
}

impl Cluster {
    pub(super) fn raise_level(&mut self, node: usize) -> AdminResult {
        let deadline = self.deadline(node, 5 * SECOND);
        self.command(node, AdminCommand::RaiseLevel { deadline })
    }
}

#[test]
fn a_new_resource_has_the_newest_level_if_all_nodes_support_it() {
    let c = serving(1, Options::default());
    assert_eq!(c.nodes[A].view.level, FEATURE_LEVEL);
}

#[test]
fn the_feature_level_rises_only_on_command() {
    let mut c = at_level_zero(1);
    c.must_write(A, 0, 0, 8);
    assert_eq!(c.nodes[A].view.level, 0);
    assert_eq!(c.raise_level(A), Ok(()));
    c.run_for(SECOND);
    for node in [A, B, C] {
        assert_eq!(c.nodes[node].view.level, FEATURE_LEVEL, "node {node}");
    }
    // Raising the level again succeeds and changes nothing.
    assert_eq!(c.raise_level(A), Ok(()));
    c.must_write(A, 0, 8, 8);
    c.conclude();
}

#[test]
fn an_old_member_blocks_the_upgrade_but_keeps_replicating() {
    let mut c = Cluster::new(2, Options::default());
    c.nodes[C].level = 0;
    c.run_for(SECOND);
    assert_eq!(c.promote(A, 5 * SECOND), Ok(()));
    c.until_caught_up(A);
    let refused = c.raise_level(A);
    assert!(matches!(&refused, Err(AdminError::Failed(why)) if why.contains("older version")));
    c.must_write(A, 0, 0, 8);
    // C is upgraded and reconnects.
    c.crash(C, POWER);
    c.nodes[C].level = FEATURE_LEVEL;
    c.restart(C);
    c.run_for(2 * SECOND);
    assert_eq!(c.raise_level(A), Ok(()));
    c.conclude();
}

#[test]
fn a_node_below_the_feature_level_is_rejected() {
    let mut c = at_level_zero(3);
    assert_eq!(c.raise_level(A), Ok(()));
    c.run_for(SECOND);
    c.crash(C, POWER);
    c.nodes[C].level = 0;
    c.restart(C);
    c.run_for(2 * SECOND);
    assert!(
        has_logged(&c, A, "older version")
            || c.peer_view(A, C).connection != ConnectionState::Connected
    );
    c.must_write(A, 0, 0, 8);
    c.nodes[C].level = FEATURE_LEVEL;
    c.run_for(5 * SECOND);
    c.until_caught_up(A);
    c.conclude();
}

#[test]
fn the_next_primary_keeps_the_level() {
    let mut c = at_level_zero(4);
    assert_eq!(c.raise_level(A), Ok(()));
    c.run_for(SECOND);
    c.crash(A, POWER);
    assert_eq!(c.promote(B, 20 * SECOND), Ok(()));
    assert_eq!(c.nodes[B].view.level, FEATURE_LEVEL);
    assert_eq!(c.raise_level(B), Ok(()));
    c.restart(A);
    c.conclude();
}

#[test]
fn a_refused_drop_does_not_cancel_an_upgrade() {
    let mut c = at_level_zero(5);
    c.isolate(A);
    let deadline = c.deadline(A, 10 * SECOND);
    let upgraded = c.admin(A, AdminCommand::RaiseLevel { deadline });
    assert!(c.drop_node(A, A).is_err());
    c.heal();
    assert_eq!(c.answer(upgraded, 5 * SECOND), Some(Ok(())));
    c.conclude();
}
