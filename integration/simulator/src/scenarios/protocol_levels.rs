//! Resources that an older version has stored, and their feature level (M9).

use replicator::wire::hello::FEATURE_LEVEL;

use super::membership::options;
use super::write_leases::IF_FREE;
use super::*;

/// Returns a cluster in which A is Primary of a resource at `level`. All nodes run 0.7.0 by now,
/// and this version after their next start.
fn stored_at(level: u16, seed: u64, options: Options) -> Cluster {
    let mut c = Cluster::new(seed, options);
    c.run_old_version(level);
    c.run_for(SECOND);
    c.must_promote(A);
    c.until_caught_up(A);
    c.must_write(A, 0, 0, 8);
    c.install_this_version();
    c.run_for(SECOND);
    assert_eq!(c.nodes[A].view.level, level);
    c
}

fn at_level_zero(seed: u64) -> Cluster {
    stored_at(0, seed, Options::default())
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
fn the_first_primary_of_this_version_raises_the_level_without_an_absent_node() {
    for (level, witnesses) in [(0, 0), (7, 0), (0, 1), (7, 1)] {
        let mut c = stored_at(level, 6, options(3 - witnesses, witnesses));
        c.crash(B, POWER);
        c.crash(A, KILL);
        c.restart(A);
        assert_eq!(c.promote(A, 20 * SECOND), Ok(()));
        assert_eq!(c.nodes[A].view.level, FEATURE_LEVEL);
        c.attach(A, IF_FREE);
        c.restart_and_catch_up(A, B);
        assert_eq!(c.nodes[B].view.level, FEATURE_LEVEL);
        c.conclude();
    }
}

#[test]
fn a_forced_promotion_raises_the_level() {
    let mut c = at_level_zero(7);
    (A..=C).for_each(|node| c.crash(node, POWER));
    c.restart(B);
    let forced = c.force(B, 10 * SECOND);
    assert_eq!(c.await_result(forced), Ok(()));
    assert_eq!(c.nodes[B].view.level, FEATURE_LEVEL);
    c.must_write(B, 0, 0, 8);
}

#[test]
fn a_secondary_of_this_version_follows_a_lower_level() {
    let mut c = at_level_zero(8);
    c.crash(B, KILL);
    c.restart_and_catch_up(A, B);
    c.must_write(A, 0, 8, 8);
    assert_eq!(c.nodes[B].view.level, 0);
    c.conclude();
}

#[test]
fn the_feature_level_rises_on_command() {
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
    c.run_old_version(0);
    c.run_for(SECOND);
    assert_eq!(c.promote(A, 5 * SECOND), Ok(()));
    c.until_caught_up(A);
    let refused = c.raise_level(A);
    assert!(matches!(&refused, Err(AdminError::Failed(why)) if why.text.contains("older version")));
    c.must_write(A, 0, 0, 8);
    c.install_this_version();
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
