//! A resource that is created from an existing image (D5).

use replicator::meta::label::{IMAGE, format_image};
use replicator::store::sums::{SumTable, Table};
use replicator::types::*;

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
        // Most checksums stay unknown until their blocks are read.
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
