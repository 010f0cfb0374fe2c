//! Corrupts a node's metadata one byte at a time: the superblocks, the journal's label and batches,
//! and the checksum tables of the stores and of the stage (P6, P9).
//!
//! Recovery must find the original state, or report a loss, or refuse to start and give advice. A
//! node that starts must end up with all the correct data.

use replicator::journal::scan::scan_applied;
use replicator::meta::label::LabelError;
use replicator::meta::superblock::{COPIES, MetaError, copy_offset};
use replicator::recover::{RecoverError, Recovered, read_superblock, recover};
use replicator::store::sums::{self, BlockSum, GROUP_BLOCKS, SumTable, Table};
use replicator::types::*;

use super::*;
use crate::model::disk::{Disk, Reading};
use crate::model::disk_queue::Flight;

/// Selects one of C's disks.
type DiskOfC = fn(&mut Cluster) -> &mut Disk;

/// Runs recovery on the disks of a stopped node, without starting it. The log has its applied
/// batches too.
fn recover_node(c: &Cluster, node: usize) -> Result<Recovered, RecoverError> {
    let n = &c.nodes[node];
    let (mut meta, mut journal) = (Reading(&n.disks.meta), Reading(&n.disks.journal));
    let sums = &mut Reading(&n.disks.sums);
    let mut found = recover(&mut meta, &mut journal, sums, &n.config)?;
    scan_applied(&found.superblock, &mut journal, &mut found.scanned.parts);
    Ok(found)
}

/// Checks that the error is one whose remedy is to create the node again, or another version.
fn assert_has_advice(error: &RecoverError) {
    use LabelError::{Foreign, NoLabel, Size};
    let has_advice = matches!(
        error,
        RecoverError::Meta(MetaError::Blank | MetaError::Damaged { .. } | MetaError::Version(_))
            | RecoverError::Label(NoLabel | Foreign | Size | LabelError::Version(_))
            | RecoverError::Staged
    );
    assert!(has_advice, "{error}");
}

/// Returns the index of a bit in `byte`. The position within the byte varies.
fn bit(byte: usize) -> usize {
    byte * 8 + byte % 7
}

/// For each of `bytes` in the current shard, flips one bit in all `blocks`, calls `look`, and
/// restores the bit.
fn for_each_flipped_byte(
    c: &mut Cluster,
    disk: impl Fn(&mut Cluster) -> &mut Disk,
    blocks: &[u64],
    bytes: impl Iterator<Item = usize>,
    mut look: impl FnMut(&Cluster, usize),
) {
    for byte in in_shard(bytes) {
        for turn in 0..2 {
            for &block in blocks {
                disk(c).flip_bit(block, bit(byte));
            }
            if turn == 0 {
                look(c, byte);
            }
        }
    }
}

fn meta_of_c(c: &mut Cluster) -> &mut Disk {
    &mut c.nodes[C].disks.meta
}

fn sums_of_c(c: &mut Cluster) -> &mut Disk {
    &mut c.nodes[C].disks.sums
}

fn journal_of_c(c: &mut Cluster) -> &mut Disk {
    &mut c.nodes[C].disks.journal
}

/// Returns a cluster in which C was killed after some writes. If `busy`, its journal has unapplied
/// records.
fn down(busy: bool) -> Cluster {
    let mut c = serving(1, Options::default());
    c.must_write(A, 0, 0, 40);
    c.must_write(A, 1, 0, 5);
    c.until_caught_up(A);
    c.run_for(SECOND);
    if busy {
        c.nodes[C].io.slow[crate::model::disk_queue::STORE] = 20_000;
        for block in 0..6 {
            c.must_write(A, 0, 3 * block, 2);
        }
        c.until_caught_up(A);
    }
    // Wait until no superblock write is in flight.
    assert!(c.run_until(SECOND, is_settled));
    c.crash(C, KILL);
    c.nodes[C].io.slow[crate::model::disk_queue::STORE] = 1;
    c
}

/// Returns true if all copies of C's superblock are equal.
fn are_copies_equal(c: &Cluster) -> bool {
    let read = read_superblock(&mut Reading(&c.nodes[C].disks.meta));
    read.is_ok_and(|chosen| chosen.whole)
}

/// Returns true if all copies of C's superblock are equal and none is being written.
fn is_settled(c: &Cluster) -> bool {
    !c.nodes[C].io.flights.values().any(Flight::is_on_meta) && are_copies_equal(c)
}

/// Returns a cluster in which C was killed during a resync, after saving some progress.
fn down_in_resync() -> Cluster {
    // The merge begins shortly after the save, so only a few seeds and times hit the gap.
    for (seed, tenths) in (1..20).flat_map(|seed| (30..100).map(move |tenths| (seed, tenths))) {
        let mut c = super::resync::resync_after_tenths(seed, tenths);
        c.crash(C, KILL);
        // Skip crashes that interrupted a superblock write.
        if !are_copies_equal(&c) {
            continue;
        }
        let staged = recover_node(&c, C)
            .is_ok_and(|r| r.superblock.resync.is_some_and(|m| !m.merging) && r.staged.is_some());
        if staged && c.nodes[C].disks.sums.written().count() > 4 {
            return c;
        }
    }
    panic!("it never saved anything");
}

/// Returns a cluster in which C was killed during a merge, so the stage is part of its image.
fn down_in_merge() -> Cluster {
    let mut c = super::resync::in_resync(1);
    // Slow stores keep the merge running.
    c.nodes[C].io.slow[crate::model::disk_queue::STORE] = 300;
    let merges = |c: &Cluster| c.nodes[C].resync.merging.is_some() && is_settled(c);
    assert!(c.run_until(20 * SECOND, merges));
    c.crash(C, KILL);
    c.nodes[C].io.slow[crate::model::disk_queue::STORE] = 1;
    c
}

fn sweep_superblocks(mut c: Cluster) {
    let sound = recover_node(&c, C).expect("recovery succeeds").superblock;
    let block = |copy: usize| copy_offset(copy) / BLOCK_BYTES_U64;
    for harmed in [&[0][..], &[3], &[0, 1], &[2, 3], &[0, 1, 2], &[0, 1, 2, 3]] {
        let blocks: Vec<u64> = harmed.iter().map(|&copy| block(copy)).collect();
        let left = COPIES - harmed.len();
        for_each_flipped_byte(&mut c, meta_of_c, &blocks, 0..BLOCK_BYTES, |c, byte| {
            let read = read_superblock(&mut Reading(&c.nodes[C].disks.meta));
            match read {
                Ok(chosen) => {
                    assert!(left >= 2 && !chosen.whole, "byte {byte} of {harmed:?}");
                    assert_eq!(chosen.superblock, sound, "byte {byte} of {harmed:?}");
                }
                Err(error) => {
                    assert!(left < 2, "byte {byte} of {harmed:?}: {error}");
                    assert_has_advice(&error.into());
                }
            }
        });
    }
}

#[test]
fn every_byte_of_the_superblocks() {
    sweep_superblocks(down(true));
    sweep_superblocks(down_in_resync());
    sweep_superblocks(down_in_merge());
}

#[test]
fn every_byte_of_the_journals_label() {
    let mut c = down(true);
    let tail = |r: &Recovered| r.scanned.parts.entries.last().map(|e| e.id());
    let sound = tail(&recover_node(&c, C).expect("recovery succeeds"));
    for_each_flipped_byte(
        &mut c,
        journal_of_c,
        &[0],
        0..BLOCK_BYTES,
        |c, byte| match recover_node(c, C) {
            Ok(recovered) => {
                assert!(byte >= 44, "byte {byte}");
                assert_eq!(tail(&recovered), sound);
            }
            Err(error) => {
                assert!(byte < 44, "byte {byte}: {error}");
                assert_has_advice(&error);
            }
        },
    );
}

#[test]
fn every_byte_of_the_journals_batches() {
    let mut c = down(true);
    let sound = recover_node(&c, C).expect("recovery succeeds");
    let parts = &sound.scanned.parts;
    let named = |r: &Recovered, from: Seq| -> Vec<(RecordId, u32)> {
        let entries = r.scanned.parts.entries.iter();
        entries
            .filter(|e| e.last > from)
            .map(|e| (e.id(), e.checksum))
            .collect()
    };
    let applied = parts.applied.id.seq;
    let (all, unapplied) = (named(&sound, Seq(0)), named(&sound, applied));
    assert!(unapplied.len() > 2 && all.len() > unapplied.len());
    let ring = parts.ring_blocks;
    let targets: Vec<_> = parts
        .entries
        .iter()
        .map(|e| (e.position, e.blocks, e.last))
        .collect();
    let acked = sound.superblock.acked.seq;
    for (position, blocks, last) in targets {
        for nth in 0..u64::from(blocks) {
            let block = 1 + (position + nth) % ring;
            // Try every byte of the headers around the applied floor, and a sample of all other
            // blocks.
            let header = nth == 0 && (last == applied || last > applied && last.0 <= applied.0 + 2);
            let step = if header { 1 } else { 61 };
            for_each_flipped_byte(
                &mut c,
                journal_of_c,
                &[block],
                (0..BLOCK_BYTES).step_by(step),
                |c, byte| {
                    let what = format!("byte {byte} of block {nth} of the batch up to {last}");
                    let now = recover_node(c, C).unwrap_or_else(|e| panic!("{what}: {e}"));
                    let damaged = now.scanned.damaged_until != RecordId::NONE;
                    let left = named(&now, applied);
                    if last <= applied {
                        // The batch is already applied. The node only loses the ability to send it
                        // to a peer.
                        assert_eq!(left, unapplied, "{what}");
                        assert!(!damaged, "{what}");
                        return;
                    }
                    assert!(unapplied.starts_with(&left), "{what}");
                    let end = left.last().map_or(applied, |(id, _)| id.seq);
                    assert!(end < last, "{what} is not noticed");
                    assert!(
                        damaged || end >= acked,
                        "{what}: an acknowledged record is missing, and no damage is reported"
                    );
                },
            );
        }
    }
}

/// Asserts that the damaged table `now` claims nothing false. Each group must equal that of
/// `sound`, or count as changed at `applied` so that a resync requests it again.
fn assert_no_false_claims(sound: &SumTable, now: &SumTable, applied: Seq, what: &str) {
    for v in 0..sound.volumes() {
        let volume = VolumeId(v);
        for group in 0..sound.groups(volume) {
            let (then, changed) = (sound.changed(volume, group), now.changed(volume, group));
            let doubted = changed != then;
            assert!(
                !doubted || changed == applied,
                "{what}: {changed} for {then}"
            );
            let blocks =
                group * GROUP_BLOCKS..((group + 1) * GROUP_BLOCKS).min(sound.blocks(volume));
            for block in blocks {
                let (then, sum) = (sound.sum(volume, block), now.sum(volume, block));
                assert!(
                    doubted || sum == then || sum == BlockSum::UNKNOWN || changed == applied,
                    "{what}: block {block}"
                );
            }
        }
    }
}

fn sweep_checksums(mut c: Cluster) {
    let sound = recover_node(&c, C).expect("recovery succeeds");
    let applied = sound.superblock.applied.id.seq;
    let pages: Vec<u64> = c.nodes[C].disks.sums.written().map(|(b, _)| b).collect();
    assert!(pages.len() >= 2);
    let sizes = || c_sizes();
    for page in pages {
        for_each_flipped_byte(&mut c, sums_of_c, &[page], 0..BLOCK_BYTES, |c, byte| {
            let what = format!("byte {byte} of page {page}");
            // Load only the table, because the journal scan does not depend on it.
            let disk = &mut Reading(&c.nodes[C].disks.sums);
            if !is_in_stage_table(page) {
                let (now, _) = SumTable::load(Table::Stores, sizes(), disk, applied);
                assert_no_false_claims(&sound.sums, &now, applied, &what);
            } else if let Some(staged) = &sound.staged {
                // A block that was not staged must not appear as staged.
                let (now, _) = SumTable::load(Table::Staged, sizes(), disk, Seq(0));
                assert_no_false_claims(staged, &now, Seq(0), &what);
            }
        });
    }
}

fn c_sizes() -> impl Iterator<Item = u64> {
    Options::default()
        .volumes
        .into_iter()
        .map(|blocks| blocks * BLOCK_BYTES_U64)
}

/// Returns true if this block of the checksum file belongs to the stage table.
fn is_in_stage_table(block: u64) -> bool {
    let at = block * BLOCK_BYTES_U64;
    let mut areas = sums::areas(Table::Staged, c_sizes());
    areas.any(|(from, bytes)| (from..from + bytes).contains(&at))
}

#[test]
fn every_byte_of_the_checksums() {
    sweep_checksums(down(false));
    sweep_checksums(down(true));
    sweep_checksums(down_in_resync());
}

/// Returns true if both tables have the same checksums and change records.
fn is_same(one: &SumTable, other: &SumTable) -> bool {
    one.volumes() == other.volumes()
        && (0..one.volumes()).map(VolumeId).all(|volume| {
            one.blocks(volume) == other.blocks(volume)
                && (0..one.blocks(volume)).all(|b| one.sum(volume, b) == other.sum(volume, b))
                && (0..one.groups(volume))
                    .all(|g| one.changed(volume, g) == other.changed(volume, g))
        })
}

#[test]
fn a_corrupt_stage_table_during_a_merge_is_harmless_or_refused() {
    let mut c = down_in_merge();
    let sound = recover_node(&c, C).expect("recovery succeeds");
    let sound = sound.staged.expect("it is staged");
    let pages = c.nodes[C].disks.sums.written().map(|(b, _)| b);
    let pages: Vec<u64> = pages.filter(|&b| is_in_stage_table(b)).collect();
    let (mut recovered, mut refused) = (0, 0);
    for (nth, page) in pages.into_iter().enumerate() {
        // Only the newest slot of a page is valid, and its contents exist nowhere else. Sample the
        // first page densely and the others sparsely.
        let step = if nth == 0 { 7 } else { 397 };
        let bytes = (0..BLOCK_BYTES).step_by(step);
        for_each_flipped_byte(
            &mut c,
            sums_of_c,
            &[page],
            bytes,
            |c, byte| match recover_node(c, C) {
                Ok(now) => {
                    let now = now.staged.expect("it is the image");
                    assert!(is_same(&now, &sound), "byte {byte} of page {page}");
                    recovered += 1;
                }
                Err(error) => {
                    assert_has_advice(&error);
                    refused += 1;
                }
            },
        );
    }
    assert!(refused > 0, "{recovered} {refused}");
}

/// Starts C. Asserts that it either refuses with advice, or catches up and serves the correct data.
fn run_to_the_end(mut c: Cluster, what: &str) {
    c.nodes[C].damage.severe = true;
    let starts = recover_node(&c, C);
    c.restart(C);
    match starts {
        Err(error) => {
            assert_has_advice(&error);
            assert!(c.nodes[C].damage.fatal, "{what}");
        }
        Ok(_) => {
            c.until_follows(A, C);
            // Promote C and read all its data.
            c.must_write(A, 0, 9, 2);
            c.until_caught_up(A);
            c.must_demote(A);
            assert_eq!(c.promote(C, 8 * SECOND), Ok(()), "{what}");
            c.read_all(C);
        }
    }
    c.conclude();
}

/// For each kind of metadata block, flips one bit in a new cluster from `begin` and runs the node
/// to the end.
fn sweep_metadata_blocks(begin: fn() -> Cluster) {
    // The targets are a superblock copy, the label, the headers of the first and the last batch,
    // and every written slot of the checksum tables.
    let c = begin();
    let sound = recover_node(&c, C).expect("recovery succeeds");
    let (parts, ring) = (&sound.scanned.parts, sound.scanned.parts.ring_blocks);
    let mut targets: Vec<(DiskOfC, u64)> = vec![(meta_of_c, 0), (journal_of_c, 0)];
    let ends = [parts.entries.first(), parts.entries.last()];
    targets.extend(ends.into_iter().flatten().map(|e| {
        let disk: DiskOfC = journal_of_c;
        (disk, 1 + e.position % ring)
    }));
    let sums_from = targets.len();
    let pages = c.nodes[C].disks.sums.written().map(|(b, _)| b);
    targets.extend(pages.map(|b| {
        let disk: DiskOfC = sums_of_c;
        (disk, b)
    }));
    for (nth, (disk, block)) in targets.into_iter().enumerate() {
        let byte = [0, 130, 20, 70, 700][nth % 5];
        let mut c = begin();
        disk(&mut c).flip_bit(block, bit(byte));
        c.nodes[C].damage.sums = nth >= sums_from;
        let table = if is_in_stage_table(block) {
            "staged"
        } else {
            "first"
        };
        run_to_the_end(
            c,
            &format!("place {nth}, block {block} ({table}), byte {byte}"),
        );
    }
}

#[test]
fn a_busy_node_with_corrupt_metadata_recovers_or_refuses_to_start() {
    sweep_metadata_blocks(|| down(true));
}

#[test]
fn a_merging_node_with_corrupt_metadata_recovers_or_refuses_to_start() {
    sweep_metadata_blocks(down_in_merge);
}
