//! Nodes with different feature levels in one cluster.

use replicator::wire::hello::FEATURE_LEVEL;

use super::*;

impl Cluster {
    fn upgrades(&mut self, node: usize) -> AdminResult {
        let deadline = self.deadline(node, 5 * SECOND);
        self.command(node, AdminCommand::RaiseLevel { deadline })
    }
}

#[test]
fn nothing_changes_before_an_operator_says_so() {
    let mut c = serving(1, Options::default());
    c.must_write(A, 0, 0, 8);
    assert_eq!(c.nodes[A].view.level, 0);
    assert_eq!(c.upgrades(A), Ok(()));
    c.run_for(SECOND);
    for node in [A, B, C] {
        assert_eq!(c.nodes[node].view.level, FEATURE_LEVEL, "node {node}");
    }
    // Raising the level again succeeds and changes nothing.
    assert_eq!(c.upgrades(A), Ok(()));
    c.must_write(A, 0, 8, 8);
    c.conclude();
}

#[test]
fn an_old_node_that_counts_keeps_the_others_from_it_and_works_with_them() {
    let mut c = Cluster::new(2, Options::default());
    c.nodes[C].level = 0;
    c.run_for(SECOND);
    assert_eq!(c.promote(A, 5 * SECOND), Ok(()));
    c.until_fed(A);
    let refused = c.upgrades(A);
    assert!(matches!(&refused, Err(AdminError::Failed(why)) if why.contains("older version")));
    c.must_write(A, 0, 0, 8);
    // C is upgraded and reconnects.
    c.crash(C, POWER);
    c.nodes[C].level = FEATURE_LEVEL;
    c.restart(C);
    c.run_for(2 * SECOND);
    assert_eq!(c.upgrades(A), Ok(()));
    c.conclude();
}

#[test]
fn who_is_too_old_for_the_resource_is_not_spoken_to() {
    let mut c = serving(3, Options::default());
    assert_eq!(c.upgrades(A), Ok(()));
    c.run_for(SECOND);
    c.crash(C, POWER);
    c.nodes[C].level = 0;
    c.restart(C);
    c.run_for(2 * SECOND);
    assert!(
        said(&c, A, "older version") || c.peer_view(A, C).connection != ConnectionState::Connected
    );
    c.must_write(A, 0, 0, 8);
    c.nodes[C].level = FEATURE_LEVEL;
    c.run_for(5 * SECOND);
    c.until_fed(A);
    c.conclude();
}

#[test]
fn the_next_primary_keeps_the_level() {
    let mut c = serving(4, Options::default());
    assert_eq!(c.upgrades(A), Ok(()));
    c.run_for(SECOND);
    c.crash(A, POWER);
    assert_eq!(c.promote(B, 20 * SECOND), Ok(()));
    assert_eq!(c.nodes[B].view.level, FEATURE_LEVEL);
    assert_eq!(c.upgrades(B), Ok(()));
    c.restart(A);
    c.conclude();
}

#[test]
fn who_wants_the_primary_dropped_in_vain_ends_no_upgrade() {
    let mut c = serving(5, Options::default());
    c.isolate(A);
    let deadline = c.deadline(A, 10 * SECOND);
    let upgraded = c.admin(A, AdminCommand::RaiseLevel { deadline });
    assert!(c.drops(A, A).is_err());
    c.heal();
    assert_eq!(c.answer(upgraded, 5 * SECOND), Some(Ok(())));
    c.conclude();
}
