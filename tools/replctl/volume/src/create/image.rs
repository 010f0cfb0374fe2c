//! `create --adopt`: uses existing stores, unchanged, as the initial data of a resource.
//!
//! Reading the stores in full would prolong the service's downtime. So most blocks get no checksum,
//! and are only marked as changed, which makes a resync send them. Samples from all over each store
//! do get checksums. The node uses those samples to recognize its store at every start.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::unistd::Whence;
use replicator::meta::label::IMAGE;
use replicator::store::sums::{BlockSum, GROUP_BLOCKS, SumTable, Table, is_zero};
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64, VolumeId};

use super::{CreateError, failed, seed};

const GROUP_BYTES: u64 = GROUP_BLOCKS * BLOCK_BYTES_U64;

/// The number of evenly spaced samples per store. One more sample covers the end of the store.
const SAMPLES: u64 = 32;
const SAMPLE_GROUPS: u64 = 16;

/// Writes the changed groups and the samples' checksums to the new, empty checksum file.
pub(super) fn record(stores: &[(&Path, u64)], sums: &Path) -> Result<(), CreateError> {
    let mut table = SumTable::new(Table::Stores, stores.iter().map(|(_, bytes)| *bytes));
    for (volume, (path, bytes)) in (0u16..).zip(stores) {
        let file = File::open(path).map_err(failed("open", path))?;
        let volume = VolumeId(volume);
        mark_data(&file, volume, *bytes, &mut table)
            .and_then(|()| checksum_samples(&file, volume, &mut table))
            .map_err(failed("read", path))?;
    }
    seed::write(&mut table, sums)
}

/// Marks every group that is not a hole as changed by [`IMAGE`], with unknown checksums.
fn mark_data(file: &File, volume: VolumeId, bytes: u64, table: &mut SumTable) -> io::Result<()> {
    let mut at = 0;
    while at < bytes {
        let from = seed::seek_next(file, at, Whence::SeekData)?.min(bytes);
        let to = seed::seek_next(file, from, Whence::SeekHole)?.min(bytes);
        for group in from / GROUP_BYTES..to.div_ceil(GROUP_BYTES) {
            table.forget(volume, group);
            table.set_changed(volume, group, IMAGE.seq);
        }
        at = to.max(from + 1);
    }
    Ok(())
}

fn checksum_samples(file: &File, volume: VolumeId, table: &mut SumTable) -> io::Result<()> {
    let groups = table.groups(volume);
    let step = (groups / SAMPLES).max(1);
    let last = groups.saturating_sub(SAMPLE_GROUPS);
    let starts = (0..SAMPLES).map(|n| n * step).chain([last]);
    let read = starts.flat_map(|from| from..groups.min(from + SAMPLE_GROUPS));
    let mut chunk = vec![0; GROUP_BYTES as usize];
    for group in read.filter(|g| *g < groups) {
        if table.changed(volume, group) != IMAGE.seq {
            continue;
        }
        let blocks = group * GROUP_BLOCKS..((group + 1) * GROUP_BLOCKS).min(table.blocks(volume));
        let bytes = &mut chunk[..(blocks.end - blocks.start) as usize * BLOCK_BYTES];
        file.read_exact_at(bytes, group * GROUP_BYTES)?;
        for (block, bytes) in blocks.zip(bytes.chunks(BLOCK_BYTES)) {
            let sum = if is_zero(bytes) {
                BlockSum::ZERO
            } else {
                BlockSum::of(volume, block, bytes)
            };
            table.set(volume, block, sum);
        }
    }
    Ok(())
}

/// Returns the size of the data on a device, and whether DRBD's internal metadata follows the data.
///
/// DRBD's superblock is in the last 4 KiB. Its first field is the data size in sectors.
#[expect(clippy::big_endian_bytes, reason = "DRBD's metadata are so")]
pub(super) fn data_bytes(device: &File, bytes: u64) -> io::Result<(u64, bool)> {
    const MAGIC_AT: usize = 60;
    const MAGICS: std::ops::RangeInclusive<u32> = 0x8374_026a..=0x8374_026d;
    let end = bytes / BLOCK_BYTES_U64 * BLOCK_BYTES_U64;
    let Some(at) = end.checked_sub(BLOCK_BYTES_U64) else {
        return Ok((end, false));
    };
    let mut block = [0; BLOCK_BYTES];
    device.read_exact_at(&mut block, at)?;
    let magic: [u8; 4] = block[MAGIC_AT..MAGIC_AT + 4].try_into().expect("4 bytes");
    let sectors: [u8; 8] = block[..8].try_into().expect("8 bytes");
    let data = u64::from_be_bytes(sectors).saturating_mul(512);
    let has_magic = MAGICS.contains(&u32::from_be_bytes(magic)) || magic == super::drbd::DISOWNED;
    let is_drbd = has_magic && data > 0 && data <= at;
    let data = if is_drbd { data } else { end };
    Ok((data / BLOCK_BYTES_U64 * BLOCK_BYTES_U64, is_drbd))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::big_endian_bytes, reason = "DRBD's metadata are so")]
    #[test]
    fn drbd_metadata_is_not_counted_as_data() {
        let file = tempfile::tempfile().unwrap();
        file.set_len((8 << 20) + 512).unwrap();
        assert_eq!(
            data_bytes(&file, (8 << 20) + 512).unwrap(),
            (8 << 20, false)
        );
        let at = (8 << 20) - 4096;
        file.write_all_at(&(15_000u64).to_be_bytes(), at).unwrap();
        file.write_all_at(&0x8374_026d_u32.to_be_bytes(), at + 60)
            .unwrap();
        assert_eq!(
            data_bytes(&file, 8 << 20).unwrap(),
            (15_000 * 512 / 4096 * 4096, true)
        );
        // The magic number alone is not enough: the recorded size must fit the device.
        file.write_all_at(&u64::MAX.to_be_bytes(), at).unwrap();
        assert_eq!(data_bytes(&file, 8 << 20).unwrap(), (8 << 20, false));
    }

    const SECOND: VolumeId = VolumeId(1);

    /// Returns a sparse store, and a table in which it is the second volume.
    fn store(bytes: u64) -> (File, SumTable) {
        let file = tempfile::tempfile().unwrap();
        file.set_len(bytes).unwrap();
        (
            file,
            SumTable::new(Table::Stores, [GROUP_BYTES, bytes].into_iter()),
        )
    }

    #[test]
    fn every_group_that_an_extent_touches_is_changed_and_unknown() {
        let bytes = 256 * GROUP_BYTES + BLOCK_BYTES_U64;
        let (file, mut table) = store(bytes);
        for at in [0, 65 * GROUP_BYTES - 1, bytes - 2] {
            file.write_all_at(b"xx", at).unwrap();
        }
        mark_data(&file, SECOND, bytes, &mut table).unwrap();
        for group in [0, 64, 65, 256] {
            assert_eq!(table.changed(SECOND, group), IMAGE.seq, "group {group}");
            assert_eq!(table.sum(SECOND, group * GROUP_BLOCKS), BlockSum::UNKNOWN);
        }
        assert_ne!(table.changed(SECOND, 160), IMAGE.seq, "a hole");
    }

    #[test]
    fn the_samples_are_spread_evenly_and_cover_a_partial_last_group() {
        let (file, mut table) = store(649 * GROUP_BYTES + BLOCK_BYTES_U64);
        file.write_all_at(&[7; BLOCK_BYTES], 649 * GROUP_BYTES)
            .unwrap();
        for group in (0..650).filter(|group| *group != 1) {
            table.forget(SECOND, group);
            table.set_changed(SECOND, group, IMAGE.seq);
        }
        table.forget(SECOND, 1);
        checksum_samples(&file, SECOND, &mut table).unwrap();
        for group in 0..649 {
            let is_sample = group != 1 && (group % 20 < 16 || group >= 634);
            let sum = if is_sample {
                BlockSum::ZERO
            } else {
                BlockSum::UNKNOWN
            };
            for block in [0, GROUP_BLOCKS - 1] {
                assert_eq!(
                    table.sum(SECOND, group * GROUP_BLOCKS + block),
                    sum,
                    "group {group}"
                );
            }
        }
        let last = 649 * GROUP_BLOCKS;
        assert_eq!(
            table.sum(SECOND, last),
            BlockSum::of(SECOND, last, &[7; BLOCK_BYTES])
        );
    }

    #[expect(clippy::big_endian_bytes, reason = "DRBD's metadata are so")]
    #[test]
    fn drbd_metadata_has_a_known_magic_and_data_that_ends_before_it() {
        let (file, _) = store(4 * 4096);
        let disowned = u32::from_be_bytes(crate::create::drbd::DISOWNED);
        for (magic, sectors, blocks) in [
            (0x8374_026a, 24u64, 3),
            (0x8374_026d, 23, 2),
            (disowned, 8, 1),
            (0x8374_026d, 25, 4),
            (0x8374_026d, 0, 4),
            (0x8374_0269, 8, 4),
            (0x8374_026e, 8, 4),
        ] {
            file.write_all_at(&sectors.to_be_bytes(), 3 * 4096).unwrap();
            file.write_all_at(&magic.to_be_bytes(), 3 * 4096 + 60)
                .unwrap();
            assert_eq!(
                data_bytes(&file, 4 * 4096).unwrap(),
                (blocks * 4096, blocks < 4),
                "{magic:x} {sectors}"
            );
        }
        assert_eq!(data_bytes(&file, 4095).unwrap(), (0, false));
    }
}
