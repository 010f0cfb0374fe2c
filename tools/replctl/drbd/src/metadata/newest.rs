//! Writes the metadata with which a disk goes back to DRBD, in the geometry that it had before.
//!
//! Each geometry is tried on a model of the disk first. `drbdmeta` protects only the file systems
//! that it recognises, and would shorten any other volume.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

use repl_base::Failure;
use repl_base::system::tree::cannot;
use tempfile::NamedTempFile;

use super::geometry::{DEFAULT_BITMAP_BLOCK_BYTES, number};
use super::{Geometry, Place};

/// The flags of format 08: Consistent, full sync, UpToDate, peer Outdated, activity log clean.
const FLAGS_08: u32 = 0xb9;
/// The flags of format 09: Consistent, UpToDate, activity log clean.
const FLAGS_09: u32 = 0x91;
/// The number of peer slots, and of history UUIDs, in format 09.
const SLOTS_09: usize = 32;
/// The largest bitmap block of DRBD 9.3 is the default one, doubled this many times.
const BITMAP_DOUBLINGS_MAX: u32 = 8;
const SUPERBLOCK_BYTES: usize = 4096;

/// Returns a random current UUID.
pub(crate) fn new_uuid() -> Result<u64, Failure> {
    let random = getrandom::u64().map_err(repl_volume::create::CreateError::Random)?;
    Ok((random | 1 << 63) & !1)
}

/// Gives a disk metadata without any data, so that DRBD copies all of it from a peer.
pub(crate) fn create_blank(place: &Place, geometry: Geometry) -> Result<(), Failure> {
    place.run(&geometry.create_words()).map(drop)
}

/// The contents of new metadata for a disk that has the newest data.
pub(crate) struct Newest {
    pub(crate) uuid: u64,
    /// The current UUID of the other hosts' old copies, if it is known. DRBD replaces a copy that
    /// still has it by a full resync, and refuses to connect to any other.
    pub(crate) older_uuid: Option<u64>,
    /// Without the size, DRBD would use the whole disk, and refuse a host with a smaller one.
    pub(crate) bytes: u64,
    /// Versions up to 0.6 did not record it.
    pub(crate) geometry: Option<Geometry>,
}

/// Metadata that `drbdmeta` has accepted, and that leaves room for the volume.
pub(crate) struct Checked {
    pub(crate) geometry: Geometry,
    contents: Contents,
}

enum Contents {
    /// The input of `restore-md`.
    Dump(NamedTempFile),
    /// A superblock and its offset. `restore-md` places all metadata as if the bitmap block were the
    /// default one, so the superblock for a larger block is taken from the model.
    Superblock(Vec<u8>, u64),
}

impl Newest {
    /// Returns the input of `drbdmeta restore-md`.
    fn text(&self, geometry: Geometry) -> String {
        let word = |uuid: u64| format!("0x{uuid:016X};");
        let (current, none) = (word(self.uuid), word(0));
        let older = word(self.older_uuid.unwrap_or(0));
        let sizes = format!(
            "la-size-sect {};\nbm-byte-per-bit {};\ndevice-uuid {none}\n\
             la-peer-max-bio-size 0;\nal-stripes {};\nal-stripe-size-4k {};\n",
            self.bytes / 512,
            geometry.bitmap_block_bytes,
            geometry.log_stripes,
            geometry.log_stripe_blocks
        );
        let Some(peers) = geometry.peers else {
            return format!(
                "version \"v08\";\nuuid {{\n{current} {none} {older} {none}\n\
                 flags 0x{FLAGS_08:08X};\n}}\n{sizes}bm {{\n}}\n"
            );
        };
        let slot = |slot| {
            format!(
                "peer[{slot}] {{ bitmap-index -1; bitmap-uuid {none} bitmap-dagtag {none} \
                 flags 0x00000000; }}\n"
            )
        };
        let slots: String = (0..SLOTS_09).map(slot).collect();
        let history = format!("{none}\n").repeat(SLOTS_09 - 1);
        let bitmaps = (0..peers).map(|n| format!("bitmap[{n}] {{\n}}\n"));
        format!(
            "version \"v09\";\nmax-peers {peers};\nnode-id -1;\ncurrent-uuid {current}\n\
             flags 0x{FLAGS_09:08X};\n{slots}history-uuids {{\n{older}\n{history}}}\n{sizes}{}",
            String::from_iter(bitmaps)
        )
    }

    /// Returns the geometries to try, the likeliest first.
    fn candidates(&self, place: &Place) -> Result<Vec<Geometry>, Failure> {
        let Some(geometry) = self.geometry else {
            let doublings = if place.is_nine() {
                BITMAP_DOUBLINGS_MAX
            } else {
                0
            };
            return Ok(Vec::from_iter((0..=doublings).map(|times| Geometry {
                bitmap_block_bytes: DEFAULT_BITMAP_BLOCK_BYTES << times,
                ..place.default
            })));
        };
        let version = |is_nine| if is_nine { "9" } else { "8.4" };
        let (before, now) = (version(geometry.peers.is_some()), version(place.is_nine()));
        if before != now {
            bail!(
                "DRBD {before} had these disks, but this host now has DRBD {now}: install and load \
                 the module of DRBD {before} for the running kernel"
            );
        }
        Ok(vec![geometry])
    }

    /// Tries the metadata on a model of the disk in `dir`. Writes nothing to the disk.
    pub(crate) fn check(&self, place: &Place, dir: &Path) -> Result<Checked, Failure> {
        let mut first_failure = None;
        for geometry in self.candidates(place)? {
            match self.try_on_model(place, geometry, dir) {
                Ok(contents) => return Ok(Checked { geometry, contents }),
                Err(failure) => first_failure.get_or_insert(failure),
            };
        }
        Err(failed!(
            "DRBD could not get its metadata back on {}: {}. Install the drbd-utils that made the \
             metadata, or a later version",
            place.device.display(),
            first_failure.expect("there is a candidate")
        ))
    }

    fn try_on_model(
        &self,
        place: &Place,
        geometry: Geometry,
        dir: &Path,
    ) -> Result<Contents, Failure> {
        let (model, file) = place.in_model(dir)?;
        let mut create = geometry.create_words();
        if geometry.has_large_bitmap_block() {
            create.push(format!("--effective-size={}s", self.bytes / 512));
        }
        model.run(&create)?;
        let dump = model.run(&["dump-md"])?;
        let room = geometry.room_bytes(&dump, place.is_internal())?;
        if room < self.bytes {
            bail!(
                "its bitmap would leave room for {room} bytes, and the volume has {}",
                self.bytes
            );
        }
        if geometry.has_large_bitmap_block() {
            let older = self.older_uuid.unwrap_or(0);
            let uuids = format!("{:X}:0:{older:X}:0:1:1", self.uuid);
            model.run(&["set-gi", "--node-id=0", &uuids])?;
            let (mut block, at) = (vec![0; SUPERBLOCK_BYTES], number(&dump, "md_offset")?);
            let read = file.read_exact_at(&mut block, at);
            read.map_err(cannot("read", &model.device))?;
            return Ok(Contents::Superblock(block, at));
        }
        let failed = |error| failed!("cannot write a temporary file: {error}");
        let mut text = NamedTempFile::new_in(dir).map_err(failed)?;
        text.write_all(self.text(geometry).as_bytes())
            .map_err(failed)?;
        model.run(&["verify-dump", &text.path().to_string_lossy()])?;
        Ok(Contents::Dump(text))
    }
}

impl Checked {
    /// Writes the metadata. Its superblock is one write, so the disk has either no metadata or
    /// this one. `drbdadm create-md` would leave it Inconsistent for a while, and after a reboot
    /// DRBD would overwrite it with another host's old copy.
    pub(crate) fn write(&self, place: &Place) -> Result<(), Failure> {
        match &self.contents {
            Contents::Dump(text) => place
                .run(&["restore-md", &text.path().to_string_lossy()])
                .map(drop),
            Contents::Superblock(block, at) => {
                let write = || {
                    let device = File::options().write(true).open(&place.device)?;
                    device.write_all_at(block, *at)?;
                    device.sync_all()
                };
                write().map_err(cannot("write", &place.device))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_uuid_is_not_special_and_has_no_role() {
        for _ in 0..64 {
            let uuid = new_uuid().unwrap();
            assert_eq!((uuid >> 63, uuid & 1), (1, 0));
        }
    }

    const NEWEST: Newest = Newest {
        uuid: 0xA0,
        older_uuid: Some(0xB0),
        bytes: 1 << 20,
        geometry: None,
    };

    #[test]
    fn format_08_has_the_older_uuid_in_its_history_and_asks_for_a_full_sync() {
        let text = NEWEST
            .text(Geometry::with_peers(None))
            .replace("0x00000000000000", "");
        let start = "version \"v08\";\nuuid {\nA0; 00; B0; 00;\nflags 0x000000B9;\n}\n";
        assert!(
            text.starts_with(start) && text.contains("la-size-sect 2048;"),
            "{text}"
        );
    }

    #[test]
    fn format_09_has_all_slots_and_a_bitmap_for_each_peer() {
        let text = NEWEST
            .text(Geometry::with_peers(Some(2)))
            .replace("0x00000000000000", "");
        let history = format!(
            "history-uuids {{\nB0;\n{}}}\nla-size-sect 2048;",
            "00;\n".repeat(31)
        );
        for part in [
            "max-peers 2;",
            "current-uuid A0;\nflags 0x00000091;",
            &history,
        ] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
        assert_eq!(
            ["peer[", "bitmap["].map(|word| text.matches(word).count()),
            [32, 2]
        );
    }

    #[test]
    fn the_activity_log_keeps_its_stripes() {
        let geometry = Geometry {
            log_stripes: 4,
            log_stripe_blocks: 16,
            ..Geometry::with_peers(Some(7))
        };
        repl_testing::assert_contains(
            &NEWEST.text(geometry),
            &["max-peers 7;", "al-stripes 4;\nal-stripe-size-4k 16;"],
        );
    }

    #[test]
    fn only_a_record_without_a_geometry_tries_other_bitmap_blocks() {
        let nine = Place::parse("drbdmeta 0 v09 /dev/a internal create-md 2").unwrap();
        let eight = Place::parse("drbdmeta 0 v08 /dev/a internal create-md").unwrap();
        let blocks = |geometry, place| {
            let found = Newest { geometry, ..NEWEST }.candidates(place);
            found.map(|all| Vec::from_iter(all.iter().map(|one| one.bitmap_block_bytes >> 10)))
        };
        assert_eq!(
            blocks(None, &nine).unwrap(),
            [4, 8, 16, 32, 64, 128, 256, 512, 1024]
        );
        assert_eq!(blocks(None, &eight).unwrap(), [4]);
        assert_eq!(blocks(Some(nine.default), &nine).unwrap(), [4]);
        let why = blocks(Some(nine.default), &eight).unwrap_err().to_string();
        assert!(
            why.contains("DRBD 9 had these disks, but this host now has DRBD 8.4"),
            "{why}"
        );
    }
}
