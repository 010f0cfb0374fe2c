//! Reads, erases and writes DRBD's metadata, with DRBD's own tools. It may be internal or external.

use std::io::Write;

use nbd_server::admin::client::status_of;
use repl_base::Failure;
use repl_base::system::drbd::drbdadm;
use repl_base::system::programs::change;

use super::Disk;
use super::migration::Migration;

/// The current UUID that `drbdadm create-md` writes.
const JUST_CREATED: u64 = 4;

/// The flags of format 08: Consistent, full sync, UpToDate, peer Outdated, activity log clean.
const FLAGS_08: u32 = 0xb9;
/// The flags of format 09: Consistent, UpToDate, activity log clean.
const FLAGS_09: u32 = 0x91;
/// The number of peer slots, and of history UUIDs, in format 09.
const SLOTS_09: usize = 32;

/// The generation UUIDs of a disk: current, bitmap, and two of the history. The lowest bit, which
/// is only the role, is cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Generations([u64; 4]);

impl Generations {
    /// Returns `None` if the disk has no metadata, and fails if that is unknown. DRBD 9 has a bitmap
    /// UUID for each peer: `peer` selects one.
    pub(super) fn read(
        migration: &Migration<'_>,
        disk: &Disk,
        peer: Option<&str>,
    ) -> Result<Option<Self>, Failure> {
        let peer = peer.filter(|_| migration.resource.hosts.len() > 2);
        let peer = peer.map_or_else(String::new, |peer| format!(":{peer}"));
        let object = format!("{}{peer}/{}", migration.name(), disk.number);
        let dump = || {
            drbdadm(
                &["dump-md"],
                &format!("{}/{}", migration.name(), disk.number),
            )
        };
        Self::of_answer(drbdadm(&["get-gi"], &object), dump).map_err(|why| {
            failed!(
                "DRBD's metadata for {} cannot be read ({why}): try again once `drbdadm get-gi \
                 {object}` works",
                disk.path.display()
            )
        })
    }

    fn of_answer(
        answer: Result<String, Failure>,
        dump: impl FnOnce() -> Result<String, Failure>,
    ) -> Result<Option<Self>, String> {
        match answer.map_err(|failure| failure.line()) {
            Ok(text) => Self::parse(&text)
                .map(Some)
                .ok_or_else(|| format!("unknown output {text:?}")),
            // Without metadata `get-gi` fails silently. Only `dump-md` names that cause.
            Err(why) => match dump() {
                Err(cause) if cause.line().contains("No valid meta data found") => Ok(None),
                _ => Err(why),
            },
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let uuid = |word| u64::from_str_radix(word, 16).ok().map(|uuid| uuid & !1);
        let uuids: Option<Vec<_>> = text.trim().split(':').take(4).map(uuid).collect();
        uuids?.try_into().ok().map(Self)
    }

    pub(super) fn current(self) -> u64 {
        self.0[0]
    }

    /// Whether DRBD has never given this disk any data.
    pub(super) fn is_new(self) -> bool {
        self.current() == JUST_CREATED
    }

    /// Whether DRBD has served from this disk since the peer last had the same data. DRBD keeps
    /// the last common UUID as the bitmap UUID until the peer has caught up.
    pub(super) fn is_ahead_of_peer(self) -> bool {
        self.0[1] != 0
    }

    pub(super) fn descends_from(self, uuid: u64) -> bool {
        self.0.contains(&uuid)
    }
}

/// Returns the generations of each volume of this host.
pub(super) fn all(migration: &Migration<'_>) -> Result<Vec<Option<Generations>>, Failure> {
    let read = |disk| match Generations::read(migration, disk, None) {
        // DRBD's tools cannot open a disk that `repld` holds. Its metadata was erased before.
        Err(_) if status_of(migration.node).is_ok() => Ok(None),
        found => found,
    };
    migration
        .volumes
        .iter()
        .map(|(_, disk)| read(disk))
        .collect()
}

/// Erases the metadata of all volumes. Marking a disk Inconsistent instead would let DRBD
/// overwrite it from another host.
pub(super) fn erase(migration: &Migration<'_>) -> Result<(), Failure> {
    migration.drbdadm(&["--", "--force", "wipe-md"])?;
    if all(migration)?.iter().any(Option::is_some) {
        bail!("DRBD's metadata is still valid after `drbdadm wipe-md`");
    }
    repl_volume::create::refuse_drbd_metadata(migration.config, migration.node)
        .map_err(|error| failed!("{error}"))
}

/// Returns a random current UUID.
pub(super) fn new_uuid() -> Result<u64, Failure> {
    let random = getrandom::u64().map_err(repl_volume::create::CreateError::Random)?;
    Ok((random | 1 << 63) & !1)
}

/// The contents of new metadata for a disk that has the newest data.
pub(super) struct Newest {
    pub(super) uuid: u64,
    /// The current UUID of the other hosts' old copies, if it is known. DRBD replaces a copy that
    /// still has it by a full resync, and refuses to connect to any other.
    pub(super) older_uuid: Option<u64>,
    /// Without the size, DRBD would use the whole disk, and refuse a host with a smaller one.
    pub(super) bytes: u64,
}

impl Newest {
    /// Returns the input of `drbdmeta restore-md`. `peers` is `None` for format 08.
    pub(super) fn text(&self, peers: Option<&str>) -> String {
        let word = |uuid: u64| format!("0x{uuid:016X};");
        let (current, none) = (word(self.uuid), word(0));
        let older = word(self.older_uuid.unwrap_or(0));
        let sizes = format!(
            "la-size-sect {};\nbm-byte-per-bit 4096;\ndevice-uuid {none}\n\
             la-peer-max-bio-size 0;\nal-stripes 1;\nal-stripe-size-4k 8;\n",
            self.bytes / 512
        );
        let Some(peers) = peers else {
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
        let bitmaps = (0..peers.parse().unwrap_or(1)).map(|n| format!("bitmap[{n}] {{\n}}\n"));
        format!(
            "version \"v09\";\nmax-peers {peers};\nnode-id -1;\ncurrent-uuid {current}\n\
             flags 0x{FLAGS_09:08X};\n{slots}history-uuids {{\n{older}\n{history}}}\n{sizes}{}",
            String::from_iter(bitmaps)
        )
    }

    /// Writes the metadata. Its superblock is one write, so the disk has either no metadata or
    /// this one. `drbdadm create-md` would leave it Inconsistent for a while, and after a reboot
    /// DRBD would overwrite it with another host's old copy.
    pub(super) fn write(&self, migration: &Migration<'_>, disk: &Disk) -> Result<(), Failure> {
        self.run("restore-md", migration, disk)
    }

    /// Checks that the installed `drbdmeta` accepts the metadata. Writes nothing to the disk.
    pub(super) fn check(&self, migration: &Migration<'_>, disk: &Disk) -> Result<(), Failure> {
        self.run("verify-dump", migration, disk)
    }

    fn run(&self, verb: &str, migration: &Migration<'_>, disk: &Disk) -> Result<(), Failure> {
        // The dry run prints the format and the place that this host's DRBD uses.
        let volume = format!("{}/{}", migration.name(), disk.number);
        let line = drbdadm(&["--dry-run", "create-md"], &volume)?;
        let words = Vec::from_iter(line.lines().next().unwrap_or_default().split_whitespace());
        let (place, peers) = match words[..] {
            [_, minor, "v08", device, index, "create-md"] => ([minor, "v08", device, index], None),
            [_, minor, "v09", device, index, "create-md", peers] => {
                ([minor, "v09", device, index], Some(peers))
            }
            _ => {
                bail!(
                    "this version of DRBD is not supported: it would create its metadata with `{}`",
                    line.trim()
                );
            }
        };
        let failed = |error| failed!("cannot write a temporary file: {error}");
        let mut file = tempfile::NamedTempFile::new_in(&migration.node.data_dir).map_err(failed)?;
        file.write_all(self.text(peers).as_bytes())
            .map_err(failed)?;
        let path = file.path().to_string_lossy();
        change(
            "drbdmeta",
            &[&["--force"], &place[..], &[verb, &path]].concat(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_drbdadm_is_not_a_disk_without_metadata() {
        let failed = |text: &str| Err(Failure::Failed(text.into()));
        let with_dump = |dump| Generations::of_answer(failed("exit status: 1"), || dump);
        assert_eq!(with_dump(failed("No valid meta data found")), Ok(None));
        assert!(with_dump(failed("signal: 9")).is_err());
        assert!(with_dump(Ok("version".into())).is_err());
    }

    #[test]
    fn a_disk_descends_from_each_of_its_four_uuids() {
        let found = Generations::parse("11:21:31:41:50:1").unwrap();
        let uuids = [0x10, 0x20, 0x30, 0x40, 0x50];
        assert_eq!(
            uuids.map(|uuid| found.descends_from(uuid)),
            [true, true, true, true, false]
        );
        assert_eq!(found.current(), 0x10);
        assert_eq!(Generations::parse("10:20:30"), None);
    }

    #[test]
    fn the_role_and_the_history_make_a_disk_neither_used_nor_ahead() {
        let gi = |text| Generations::parse(text).unwrap();
        assert!(gi("4:0:0:0").is_new() && gi("5:0:0:0\n").is_new());
        assert!(!gi("6:4:4:4").is_new() && !gi("0:0:0:0").is_new());
        assert!(!gi("10:1:30:40").is_ahead_of_peer() && gi("10:2:0:0").is_ahead_of_peer());
    }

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
    };

    #[test]
    fn format_08_has_the_older_uuid_in_its_history_and_asks_for_a_full_sync() {
        let text = NEWEST.text(None).replace("0x00000000000000", "");
        let start = "version \"v08\";\nuuid {\nA0; 00; B0; 00;\nflags 0x000000B9;\n}\n";
        assert!(
            text.starts_with(start) && text.contains("la-size-sect 2048;"),
            "{text}"
        );
    }

    #[test]
    fn format_09_has_all_slots_and_a_bitmap_for_each_peer() {
        let text = NEWEST.text(Some("2")).replace("0x00000000000000", "");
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
}
