//! A resource that is created from an existing image (D5).

use replicator::meta::label::{IMAGE, format_image};
use replicator::store::sums::{SumTable, Table};
use replicator::types::*;

use super::verify::{REPAIR, VERIFY, run_verification};
use super::*;
use crate::model::disks::Disks;
use crate::model::disks::STORES;

impl Cluster {
    /// Recreates `node` with its stores as the resource's initial image (D5). The image is all
    /// zeroes, but its checksums are unknown.
    fn create_from_image(&mut self, node: usize) {
        assert!(!self.up(node));
        let config = self.nodes[node].config.clone();
        let incarnation = Incarnation(u128::from(self.rng.identity.next()) << 64 | 1);
        self.begin_with_image(node, incarnation, IMAGE.seq);
        let params = self.format_params(&config, incarnation, false);
        let (uuid, history) = (self.rng.identity.next(), self.rng.identity.next());
        let (uuid, history) = (ResourceUuid(uuid.into()), HistoryId(history.into()));
        let (meta, label) = format_image(&params, uuid, history);
        let mut disks = Disks::new(&meta, &label, STORES);
        let mut table = SumTable::new(Table::Stores, params.volumes.iter().map(|v| v.bytes));
        for volume in (0..).map(VolumeId).take(params.volumes.len()) {
            for group in 0..table.groups(volume) {
                table.forget(volume, group);
                table.set_changed(volume, group, IMAGE.seq);
            }
        }
        let mut page = vec![0; BLOCK_BYTES];
        while let Some(offset) = table.take_dirty(&mut page) {
            disks.sums.preload(offset / BLOCK_BYTES_U64, page.clone());
        }
        self.nodes[node].disks = disks;
        // Most checksums stay unknown until a verification.
        self.nodes[node].damage.sums = true;
    }
}

#[test]
fn an_existing_image_is_replicated_to_the_other_nodes() {
    for seed in 0..6 {
        let mut c = Cluster::new(seed, Options::default());
        c.run_for(200 * MS);
        c.crash(A, KILL);
        c.create_from_image(A);
        c.restart(A);
        c.run_for(SECOND);
        // A is the only member, so it needs no vote from the blank nodes.
        c.must_promote(A);
        c.must_write(A, 0, 3, 2);
        for node in [B, C] {
            assert_eq!(c.replace_node(A, node), Ok(()));
            c.must_write(A, 0, 20, 2);
        }
        c.until_caught_up(A);
        c.read_all(A);
        c.crash(A, POWER);
        c.must_promote(B);
        c.read_all(B);
        c.restart(A);
        c.until_caught_up(B);
        c.crash(B, POWER);
        c.finish_on(C);
    }
}

/// Returns two data nodes, whose Primary has no checksums.
fn adopted_pair(seed: u64) -> Cluster {
    let mut c = Cluster::new(
        seed,
        Options {
            nodes: 2,
            ..Options::default()
        },
    );
    c.run_for(200 * MS);
    c.crash(A, KILL);
    c.create_from_image(A);
    c.restart(A);
    c.run_for(SECOND);
    c.must_promote(A);
    assert_eq!(c.replace_node(A, B), Ok(()));
    c.until_caught_up(A);
    c.run_for(SECOND);
    c
}

fn rot(c: &mut Cluster, block: u64) {
    let store = &mut c.nodes[A].disks.stores[0];
    store.preload(block, vec![0; BLOCK_BYTES]);
    store.flip_bit(block, 99);
}

#[test]
fn a_verification_finds_no_fault_in_an_image_and_gives_it_checksums() {
    for (seed, by, command) in [
        (0, A, VERIFY),
        (1, B, VERIFY),
        (2, A, REPAIR),
        (3, B, REPAIR),
    ] {
        let mut c = adopted_pair(seed);
        c.must_write(A, 0, 3, 2);
        c.write(A, 0, 40, 2);
        let first = run_verification(&mut c, by, command);
        assert!(first.is_clean() && first.differing == 0, "{first:?}");
        c.run_for(SECOND);
        c.crash(A, POWER);
        c.restart(A);
        c.run_for(SECOND);
        c.must_promote(A);
        rot(&mut c, 100);
        c.read_all(A);
        assert_eq!(c.nodes[A].view.integrity.repaired_blocks, 1);
    }
}

#[test]
fn a_block_that_rots_before_it_has_a_checksum_never_becomes_the_correct_copy() {
    let mut c = adopted_pair(0);
    rot(&mut c, 100);
    assert_eq!(run_verification(&mut c, A, VERIFY).differing, 1);
    let repair = run_verification(&mut c, A, REPAIR);
    assert!(repair.is_clean() && repair.differing == 1, "{repair:?}");
    let repaired = [A, B].map(|node| c.nodes[node].view.integrity.repaired_blocks);
    assert_eq!(repaired, [1, 0]);
    c.read_all(A);
}
