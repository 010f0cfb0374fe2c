//! A volume shrinks and grows again while a node is offline (V4). The node returns with its old
//! data behind the temporary end, and must end up with zeroes there.

use replicator::WithoutRoom;

use super::resync::fill_the_journal;
use super::*;

/// The initial size of volume 0 in blocks. It spans three checksum pages.
const SIZE: u64 = 2000;

/// The size after the shrink. It lies inside a group, so that group keeps some of its blocks.
const END: u64 = 401;

/// The ranges that have data before the shrink, as first block and length. They lie across `END`,
/// further back on the same checksum page, across two pages, and at the end of the volume.
const OLD_DATA: [(u64, u64); 4] = [(390, 40), (580, 20), (890, 20), (SIZE - 10, 10)];

/// The only block behind `END` that is written after the growth.
const REWRITTEN: u64 = 585;

/// The sizes that the volume takes after the shrink. With its old size, the returning node cannot
/// tell from the sizes that anything happened. In the last case, the latest change is not the one
/// that follows the shrink.
const GROWTHS: [&[u64]; 4] = [&[SIZE], &[1000], &[SIZE + 400], &[500, SIZE]];

fn cluster(seed: u64, nodes: usize) -> Cluster {
    let options = Options {
        volumes: vec![SIZE, 64],
        without_room: WithoutRoom::InPlace,
        ..of_nodes(nodes)
    };
    serving(seed, options)
}

fn write_old_data(c: &mut Cluster) {
    for (block, blocks) in OLD_DATA {
        c.must_write(A, 0, block, blocks);
    }
    c.until_caught_up(A);
    c.run_for(SECOND);
}

/// Cuts the power of `node`, and drops it so that volume changes do not wait for it.
fn take_offline(c: &mut Cluster, node: usize) {
    c.crash(node, POWER);
    assert_eq!(c.drop_node(A, node), Ok(()));
}

fn shrink_and_grow(c: &mut Cluster, growth: &[u64]) {
    for &blocks in [END].iter().chain(growth) {
        assert_eq!(c.resize_and_wait(A, blocks), Ok(()));
    }
    c.must_write(A, 0, REWRITTEN, 1);
}

/// Returns a cluster in which C is offline with the old data, and the volume has grown again.
fn regrown_without_c(seed: u64, growth: &[u64]) -> Cluster {
    let mut c = cluster(seed, 3);
    write_old_data(&mut c);
    take_offline(&mut c, C);
    shrink_and_grow(&mut c, growth);
    c
}

fn blocks_with_data(c: &Cluster, node: usize) -> Vec<u64> {
    let store = &c.nodes[node].disks.stores[0];
    let has_data = |b: &u64| store.block(*b).is_some_and(|b| b.iter().any(|&x| x != 0));
    (OLD_DATA[0].0..SIZE + 400).filter(has_data).collect()
}

/// Returns `node` to the cluster. Asserts that it keeps exactly the old data before `END`, and
/// that its checksums match.
fn return_and_check(c: &mut Cluster, primary: usize, node: usize) {
    assert!(blocks_with_data(c, node).contains(&(SIZE - 1)));
    c.restart(node);
    c.run_for(SECOND);
    assert_eq!(c.return_node(primary, node), Ok(()));
    c.assert_same_data(primary, node);
    let expected: Vec<u64> = (OLD_DATA[0].0..END).chain([REWRITTEN]).collect();
    assert_eq!(blocks_with_data(c, node), expected);
}

#[test]
fn catching_up_from_the_log_zeroes_the_regrown_range() {
    for (seed, growth) in (0..).zip(GROWTHS) {
        let mut c = regrown_without_c(seed, growth);
        return_and_check(&mut c, A, C);
        assert_eq!(c.resyncs, 0);
        c.finish_after_restart(A, C);
    }
}

#[test]
fn a_staged_resync_zeroes_the_regrown_range() {
    for (seed, growth) in (0..).zip(GROWTHS) {
        let mut c = regrown_without_c(seed, growth);
        fill_the_journal(&mut c, A);
        return_and_check(&mut c, A, C);
        assert_eq!((c.resyncs, c.resyncs_in_place), (1, 0));
        c.finish_after_restart(A, C);
    }
}

#[test]
fn a_resync_in_place_zeroes_the_regrown_range() {
    // A resync goes in place only if the volume has its old size again.
    for (seed, growth) in (0..).zip([GROWTHS[0], GROWTHS[3]]) {
        let mut c = regrown_without_c(seed, growth);
        fill_the_journal(&mut c, A);
        c.nodes[C].io.stage_full = true;
        return_and_check(&mut c, A, C);
        assert_eq!((c.resyncs, c.resyncs_in_place), (1, 1));
        c.finish_after_restart(A, C);
    }
}

#[test]
fn a_source_remembers_the_regrown_range_across_a_power_cut() {
    for (seed, growth) in (0..).zip(GROWTHS) {
        let mut c = regrown_without_c(seed, growth);
        fill_the_journal(&mut c, A);
        c.crash(B, POWER);
        c.restart_and_catch_up(A, B);
        c.must_demote(A);
        c.must_promote(B);
        return_and_check(&mut c, B, C);
        assert_eq!(c.resyncs, 1);
        c.conclude();
    }
}

#[test]
fn a_source_that_never_had_the_old_data_still_zeroes_the_regrown_range() {
    // D misses the old data and both changes. Its own resync leaves its zeroes as they are, but
    // must record that the range has changed.
    for (seed, growth) in (0..).zip(GROWTHS) {
        let mut c = cluster(seed, 4);
        take_offline(&mut c, D);
        write_old_data(&mut c);
        take_offline(&mut c, C);
        shrink_and_grow(&mut c, growth);
        fill_the_journal(&mut c, A);
        c.restart(D);
        c.run_for(SECOND);
        assert_eq!(c.return_node(A, D), Ok(()));
        c.must_demote(A);
        c.must_promote(D);
        return_and_check(&mut c, D, C);
        assert_eq!(c.resyncs, 2);
        c.conclude();
    }
}

#[test]
fn room_from_an_earlier_growth_is_made_again_after_a_shrink() {
    let mut c = cluster(1, 3);
    write_old_data(&mut c);
    take_offline(&mut c, C);
    assert_eq!(c.resize_and_wait(A, SIZE + 400), Ok(()));
    c.must_write(A, 0, SIZE + 300, 4);
    shrink_and_grow(&mut c, &[SIZE + 400]);
    return_and_check(&mut c, A, C);
    assert_eq!(c.resyncs, 0);
    c.finish_after_restart(A, C);
}
