//! `create --seed`: computes the checksums of existing stores.
//!
//! The resync uses these checksums to copy only the blocks that differ from the Primary's.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use repl_base::ui::bar;
use replicator::store::sums::{BlockSum, SumTable, Table, is_zero};
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64, VolumeId};

use super::{CreateError, failed};

/// The size of one read.
const CHUNK_BYTES: usize = 1 << 20;

/// Reads the stores in full, and writes their checksums to the new, empty checksum file.
pub(super) fn sum(stores: &[(&Path, u64)], sums: &Path) -> Result<(), CreateError> {
    let mut table = SumTable::new(Table::Stores, stores.iter().map(|(_, bytes)| *bytes));
    let bar = bar::bytes(
        stores.iter().map(|(_, bytes)| bytes).sum(),
        "reading the seed",
    );
    for (volume, (path, bytes)) in (0u16..).zip(stores) {
        let file = File::open(path).map_err(failed("open", path))?;
        sum_store(&file, VolumeId(volume), *bytes, &mut table, &bar)
            .map_err(failed("read", path))?;
    }
    bar.finish_and_clear();
    write(&mut table, sums)
}

/// Writes the changed pages of `table` to the new checksum file, and flushes the file.
pub(super) fn write(table: &mut SumTable, sums: &Path) -> Result<(), CreateError> {
    let file = OpenOptions::new()
        .write(true)
        .open(sums)
        .map_err(failed("open", sums))?;
    let mut page = vec![0; BLOCK_BYTES];
    while let Some(offset) = table.take_dirty(&mut page) {
        file.write_all_at(&page, offset)
            .map_err(failed("write", sums))?;
    }
    file.sync_all().map_err(failed("sync", sums))
}

fn sum_store(
    file: &File,
    volume: VolumeId,
    bytes: u64,
    table: &mut SumTable,
    bar: &indicatif::ProgressBar,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut at = 0;
    while at < bytes {
        // Skip holes: a new table already has the checksum of zeroes for every block.
        let data =
            seek_next(file, at, Whence::SeekData)?.min(bytes) / BLOCK_BYTES_U64 * BLOCK_BYTES_U64;
        bar.inc(data.saturating_sub(at));
        at = data.max(at);
        let length = usize::try_from(bytes - at).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
        file.read_exact_at(&mut chunk[..length], at)?;
        for (block, bytes) in (at / BLOCK_BYTES_U64..).zip(chunk[..length].chunks(BLOCK_BYTES)) {
            if !is_zero(bytes) {
                table.set(volume, block, BlockSum::of(volume, block, bytes));
            }
        }
        at += length as u64;
        bar.inc(length as u64);
    }
    Ok(())
}

/// Returns the offset of the next data or hole at or after `at`, or `u64::MAX` if there is none.
pub(super) fn seek_next(file: &File, at: u64, whence: Whence) -> io::Result<u64> {
    let from = i64::try_from(at).map_err(|_| io::Error::from(Errno::EOVERFLOW))?;
    match lseek(file, from, whence) {
        Ok(offset) => Ok(u64::try_from(offset).unwrap_or(at)),
        Err(Errno::ENXIO) => Ok(u64::MAX),
        // A file system or device that cannot report holes counts as all data.
        Err(_) if matches!(whence, Whence::SeekData) => Ok(at),
        Err(_) => Ok(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn each_block_of_data_has_the_checksum_of_its_own_volume_and_place() {
        const BLOCKS: u64 = 1027;
        let (volume, bytes) = (VolumeId(1), BLOCKS * BLOCK_BYTES_U64);
        // The blocks are on both sides of a read's end, after a hole, and in a short last read.
        let data = [0, 255, 256, 1024, BLOCKS - 1];
        let file = tempfile::tempfile().unwrap();
        for block in data.into_iter().chain([BLOCKS]) {
            file.write_all_at(&[7; BLOCK_BYTES], block * BLOCK_BYTES_U64)
                .unwrap();
        }
        let mut table = SumTable::new(Table::Stores, [4096, bytes].into_iter());
        sum_store(
            &file,
            volume,
            bytes,
            &mut table,
            &indicatif::ProgressBar::hidden(),
        )
        .unwrap();
        for block in 0..BLOCKS {
            let expected = match data.contains(&block) {
                true => BlockSum::of(volume, block, &[7; BLOCK_BYTES]),
                false => BlockSum::ZERO,
            };
            assert_eq!(table.sum(volume, block), expected, "block {block}");
        }
    }

    #[test]
    fn a_device_that_cannot_report_holes_is_all_data() {
        let pipe = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().0));
        assert_eq!(seek_next(&pipe, 4096, Whence::SeekData).unwrap(), 4096);
        assert_eq!(seek_next(&pipe, 4096, Whence::SeekHole).unwrap(), u64::MAX);
        assert_eq!(
            seek_next(&tempfile::tempfile().unwrap(), 0, Whence::SeekData).unwrap(),
            u64::MAX
        );
    }
}
