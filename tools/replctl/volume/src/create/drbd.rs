//! DRBD's internal metadata on a store: `--adopt` takes no stale copy, and DRBD must not trust a
//! disk that a node has taken.
//!
//! Formats 08 and 09 both keep their superblock in the last aligned 4 KiB of the disk. Its fields
//! are big-endian: the data size in sectors at byte 0, the flags at byte 56, the magic at byte 60.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::Path;

use repl_base::procedure::rollback::Rollback;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::inspect::{Kind, inspect};
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64};

use super::{CreateError, failed};

/// Format 08, format 08 after an unclean stop of DRBD 8.4, and format 09.
const MAGICS: RangeInclusive<u32> = 0x8374_026b..=0x8374_026d;
const MAGIC_AT: u64 = 60;
/// Replaces the magic on a disk that DRBD may no longer use. The size and the flags stay readable,
/// so that a repeated `create --adopt` finds the same data.
pub(super) const DISOWNED: [u8; 4] = *b"repl";
const MDF_CONSISTENT: u32 = 1 << 0;
const MDF_WAS_UP_TO_DATE: u32 = 1 << 4;

/// Refuses a store that DRBD marked Inconsistent or Outdated.
pub fn refuse_stale(config: &Config, node: &Node) -> Result<(), CreateError> {
    for volume in &config.volumes {
        let path = node.store_path(volume);
        // `create` reports a store that cannot be opened, or is neither a file nor a device.
        if !inspect(&path).is_ok_and(|found| matches!(found.kind(), Kind::File | Kind::Device)) {
            continue;
        }
        if let Ok(disk) = File::open(&path) {
            let found = superblock(&disk).map_err(failed("read", &path))?;
            refuse(&path, found.map(|found| found.flags))?;
        }
    }
    Ok(())
}

/// Fails if a store still has DRBD's internal metadata, with which DRBD could attach it.
pub fn refuse_drbd_metadata(config: &Config, node: &Node) -> io::Result<()> {
    for path in config.volumes.iter().map(|volume| node.store_path(volume)) {
        let disk = File::open(&path)?;
        // The erasure must be durable before the first write.
        disk.sync_all()?;
        if superblock(&disk)?.is_some_and(|found| found.magic != DISOWNED) {
            let text = format!("{} still has DRBD's metadata", path.display());
            return Err(io::Error::other(text));
        }
    }
    Ok(())
}

/// Makes DRBD's internal metadata on a store invalid, if it begins at byte `from` or later.
/// `rollback` makes it valid again; give none if the data is about to be destroyed.
pub(super) fn disown(path: &Path, from: u64, rollback: Option<&mut Rollback>) -> io::Result<()> {
    let found = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        disk => superblock(&disk?)?,
    };
    let Some(Superblock { at, magic, .. }) = found.filter(|found| found.at >= from) else {
        return Ok(());
    };
    let write = |disk: &File, magic: [u8; 4], at: u64| {
        disk.write_all_at(&magic, at + MAGIC_AT)?;
        disk.sync_all()
    };
    let disk = File::options().write(true).open(path)?;
    write(&disk, DISOWNED, at)?;
    if let Some(rollback) = rollback {
        rollback.on_failure(move || write(&disk, magic, at));
    }
    Ok(())
}

fn refuse(path: &Path, flags: Option<u32>) -> Result<(), CreateError> {
    let state = match flags {
        Some(flags) if flags & MDF_CONSISTENT == 0 => {
            "Inconsistent: a resync did not finish, so it may hold no usable file system"
        }
        Some(flags) if flags & MDF_WAS_UP_TO_DATE == 0 => "Outdated: another host has newer data",
        _ => return Ok(()),
    };
    let path = path.to_owned();
    Err(CreateError::StaleDrbd { path, state })
}

struct Superblock {
    /// The offset on the disk.
    at: u64,
    flags: u32,
    magic: [u8; 4],
}

/// Returns DRBD's internal superblock, also a disowned one, or `None` if the disk has none.
#[expect(clippy::big_endian_bytes, reason = "DRBD's metadata is big-endian")]
fn superblock(mut disk: &File) -> io::Result<Option<Superblock>> {
    let blocks = disk.seek(SeekFrom::End(0))? / BLOCK_BYTES_U64;
    let Some(at) = blocks.checked_sub(1).map(|block| block * BLOCK_BYTES_U64) else {
        return Ok(None);
    };
    let mut block = [0; BLOCK_BYTES];
    disk.read_exact_at(&mut block, at)?;
    let word = |at: usize| u32::from_be_bytes(block[at..at + 4].try_into().expect("4 bytes"));
    // The size is 0 until DRBD has attached the disk for the first time.
    let sectors = u64::from(word(0)) << 32 | u64::from(word(4));
    let (flags, magic) = (word(56), word(60).to_be_bytes());
    let is_drbd = (MAGICS.contains(&word(60)) || magic == DISOWNED) && sectors <= at / 512;
    Ok(is_drbd.then_some(Superblock { at, flags, magic }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::assert_contains;

    #[expect(clippy::big_endian_bytes, reason = "DRBD's metadata is big-endian")]
    fn refusal(magic: u32, sectors: u64, mdf: u32) -> Option<String> {
        let disk = tempfile::tempfile().unwrap();
        disk.set_len((8 << 20) + 512).unwrap();
        let at = (8 << 20) - 4096;
        disk.write_all_at(&sectors.to_be_bytes(), at).unwrap();
        disk.write_all_at(&mdf.to_be_bytes(), at + 56).unwrap();
        disk.write_all_at(&magic.to_be_bytes(), at + 60).unwrap();
        let flags = superblock(&disk).unwrap().map(|found| found.flags);
        let refused = refuse(Path::new("/dev/sdb"), flags).err();
        refused.map(|error| error.to_string())
    }

    #[test]
    fn a_disk_that_drbd_marked_stale_is_refused_in_each_format() {
        for magic in [0x8374_026b, 0x8374_026c, 0x8374_026d] {
            // The flags after a clean stop, and those of a crashed Primary.
            for good in [0x91, 0x53] {
                assert_eq!(refusal(magic, 15_000, good), None);
            }
            for (sectors, mdf, state) in [
                (15_000, 0x81, "Outdated"),
                (15_000, 0x88, "Inconsistent"),
                (15_000, 0x90, "Inconsistent"),
                (0, 0x80, "Inconsistent"),
            ] {
                let text = refusal(magic, sectors, mdf).unwrap();
                assert_contains(&text, &[state, "--allow-stale"]);
            }
        }
        assert_eq!(refusal(0, 0, 0), None, "a disk without DRBD");
    }

    #[test]
    fn a_superblock_has_a_known_magic_and_a_size_that_fits_before_it() {
        let fitting = ((8 << 20) - 4096) / 512;
        assert!(refusal(0x8374_026d, fitting, 0).is_some());
        for (magic, sectors) in [
            (0x8374_026d, fitting + 1),
            (0x8374_026d, 1 << 32),
            (0x8374_026a, 8),
            (0x8374_026e, 8),
        ] {
            assert_eq!(refusal(magic, sectors, 0), None, "{magic:x} {sectors}");
        }
        assert!(
            superblock(&tempfile::tempfile().unwrap())
                .unwrap()
                .is_none()
        );
    }

    #[test]
    fn only_the_magic_is_erased_and_only_beyond_the_data() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        disown(&path, 0, None).unwrap();
        let mut disk = vec![0; 8192];
        disk[4096 + 59..][..5].copy_from_slice(&[0x91, 0x83, 0x74, 0x02, 0x6b]);
        std::fs::write(&path, &disk).unwrap();
        disown(&path, 4097, None).unwrap();
        disown(&path, 0, Some(&mut Rollback::default())).unwrap();
        assert!(
            std::fs::read(&path).unwrap() == disk,
            "not erased, and then rolled back"
        );
        disown(&path, 4096, None).unwrap();
        disk[4096 + 60..][..4].copy_from_slice(b"repl");
        assert!(std::fs::read(&path).unwrap() == disk);
    }
}
