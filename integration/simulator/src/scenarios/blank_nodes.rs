//! Blank nodes that are already past the Primary's journal. The Primary sends `TooFarBehind` only
//! once, possibly before the node has joined the resource.

use replicator::types::ResourceUuid;

use super::*;

/// Promotes A and writes more than its journal holds. C stays connected, but the records are
/// delayed on their way to it.
fn slow_in_the_first_term(c: &mut Cluster) {
    c.hold(A, C, APPEND);
    c.must_promote(A);
    c.until_snagged();
    goes_past_the_journal(c);
    assert!(c.run_until(SECOND, |c| c.is_too_far(A, C)));
}

fn goes_past_the_journal(c: &mut Cluster) {
    for round in 0..40 {
        c.must_write(A, 0, 20 + round % 5 * 50, 150);
    }
}

#[test]
fn who_hears_it_with_the_first_records_gets_a_resync() {
    for seed in 0..5 {
        let mut c = Cluster::new(seed, Options::default());
        c.run_for(SECOND);
        slow_in_the_first_term(&mut c);
        c.heal_link(A, C);
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.ends_on(C);
    }
}

#[test]
fn who_has_an_identity_of_a_promotion_that_came_to_nothing_gets_that_of_the_resource_first() {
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
        slow_in_the_first_term(&mut c);
        c.heal_link(A, C);
        c.until_follows(A, C);
        c.crash(A, POWER);
        c.ends_on(C);
    }
}
