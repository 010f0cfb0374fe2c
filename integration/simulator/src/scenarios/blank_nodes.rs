//! Blank nodes that are already past the Primary's journal. The Primary sends `TooFarBehind` only
//! once, possibly before the node has joined the resource.

use replicator::types::ResourceUuid;

use super::*;

/// Promotes A and writes more than its journal holds. C stays connected, but the records are
/// delayed on their way to it.
fn promote_and_outrun_c(c: &mut Cluster) {
    c.hold(A, C, APPEND);
    c.must_promote(A);
    c.until_intercepted();
    overrun_the_journal(c);
    assert!(c.run_until(SECOND, |c| c.is_too_far(A, C)));
}

fn overrun_the_journal(c: &mut Cluster) {
    for round in 0..40 {
        c.must_write(A, 0, 20 + round % 5 * 50, 150);
    }
}

#[test]
fn a_node_that_is_too_far_behind_with_its_first_records_resyncs() {
    for seed in 0..5 {
        let mut c = Cluster::new(seed, Options::default());
        c.run_for(SECOND);
        promote_and_outrun_c(&mut c);
        c.heal_link(A, C);
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}

#[test]
fn a_node_with_the_uuid_of_a_failed_promotion_adopts_the_real_one_and_resyncs() {
    for seed in 0..5 {
        let mut c = Cluster::new(seed, Options::default());
        c.run_for(SECOND);
        c.begin_promote(C, 5 * SECOND);
        let drawn = |c: &Cluster| {
            let superblock = c.nodes[C].disks.meta.superblock();
            superblock.is_some_and(|s| s.uuid != ResourceUuid(0))
        };
        assert!(c.run_until(SECOND, drawn));
        c.crash(C, POWER);
        c.restart(C);
        c.run_for(2 * SECOND);
        promote_and_outrun_c(&mut c);
        c.heal_link(A, C);
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.finish_on(C);
    }
}
