//! Finds the thin storage below a file or device, and compares its free space with a node's needs.
//!
//! Thin storage takes space from a shared pool at the first write, even if that writes zeroes. A
//! full pool fails the writes to all its volumes. So a range that already reads as zeroes is not
//! written, but only if it is known to stay so. A pool that does not clear new chunks shows old data
//! around the first write to a chunk, and the halves of a new mirror can differ.

mod kernel;
mod sharing;
mod space;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};
use replicator::store::sums::is_zero;

pub use self::kernel::discard;
use self::kernel::{Query, Target};
pub use self::space::{Demand, Shortage, shortages};
use crate::host::bounded;
use crate::host::mounts;

const SECTOR_BYTES: u64 = 512;
/// The chunks of dm-thin are multiples of this size.
const UNIT_BYTES: u64 = 64 << 10;
/// The targets of the device mapper that read each block unchanged from one place.
const TRANSPARENT_TARGETS: [&str; 3] = ["linear", "striped", "multipath"];

/// The space that several thin volumes share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ThinPool {
    /// The name that the pool's own tools use.
    pub name: String,
    /// Whether LVM manages the pool.
    pub is_lvm: bool,
    /// The space that further writes can take.
    pub free_bytes: u64,
    /// Whether the rest of a chunk still reads as zeroes after the first write to it.
    pub clears_chunks: bool,
    /// Whether a discard takes chunks away from a volume.
    pub takes_discards: bool,
}

/// A device that takes its space from a pool.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ThinVolume {
    /// The kernel's name of the device.
    pub device: String,
    /// The pool.
    pub pool: ThinPool,
    /// The size of the device.
    pub bytes: u64,
    /// The part of the device that has space in the pool.
    pub used_bytes: u64,
    /// The most of those bytes that a snapshot shares. A write to them takes new space.
    pub shared_bytes: u64,
    /// Whether the examined path is this device, and not a file or another device above it.
    pub is_direct: bool,
}

impl ThinVolume {
    /// Returns the most space that writes to the device can still take.
    fn lacking_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.used_bytes) + self.shared_bytes
    }
}

/// The thin storage below one path.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Storage {
    /// Whether the path is a block device.
    pub is_device: bool,
    /// Whether zeroing must leave out the ranges that read as zeroes. Those ranges stay zero, and a
    /// command to zero them would take space.
    pub skips_zeroes: bool,
    /// The volumes of dm-thin.
    pub volumes: Vec<ThinVolume>,
    /// The kernel's names of the zvols, each with the value of [`ThinVolume::is_direct`]. Only the
    /// program `zfs` knows their pools.
    pub zvols: Vec<(String, bool)>,
    /// Whether a SCSI disk is thin, but does not promise that its unused blocks read as zeroes.
    pub has_undefined_holes: bool,
    /// The reason why the state of a pool is unknown.
    pub unknown: Option<String>,
}

impl Storage {
    /// Examines a device, or the file system of a file that need not exist yet. This can wait for a
    /// pool's metadata.
    #[must_use]
    pub fn below(path: &Path) -> Self {
        let path = mounts::real(path);
        let found = path.ancestors().find_map(|place| place.metadata().ok());
        found.map_or_else(Self::default, |file| Self::of(&file))
    }

    pub(super) fn of(file: &fs::Metadata) -> Self {
        let is_device = file.file_type().is_block_device();
        let number = if is_device { file.rdev() } else { file.dev() };
        let host = Host {
            sys: Path::new("/sys"),
            ask: &kernel::targets,
            shared_chunks: &sharing::shared_chunks_max,
        };
        host.examine(&format!("{}:{}", major(number), minor(number)), is_device)
    }

    /// Returns whether the whole device is known to read as zeroes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.skips_zeroes && matches!(&self.volumes[..], [v] if v.is_direct && v.used_bytes == 0)
    }
}

/// Returns the first part of `data` that is not zero, if there is one. `offset` is the place of the
/// data on its device. The part is rounded to units that span no two chunks of a pool.
#[must_use]
pub fn first_data(data: &[u8], offset: u64) -> Option<Range<u64>> {
    let end = offset + data.len() as u64;
    let unit = |from: u64| from..(from + 1).next_multiple_of(UNIT_BYTES).min(end);
    let is_blank = |unit: &Range<u64>| {
        is_zero(&data[(unit.start - offset) as usize..(unit.end - offset) as usize])
    };
    let units = std::iter::successors(Some(unit(offset)), |last| {
        (last.end < end).then(|| unit(last.end))
    });
    let run = units.skip_while(is_blank).take_while(|u| !is_blank(u));
    run.reduce(|first, next| first.start..next.end)
}

/// The sources of the facts.
struct Host<'h> {
    /// The mount point of sysfs.
    sys: &'h Path,
    /// Asks the device mapper about the device with a name.
    ask: &'h dyn Fn(&str, Query) -> io::Result<Vec<Target>>,
    /// Reads from the metadata on a device how many chunks the volume with a number may share.
    shared_chunks: &'h dyn Fn(&Path, u64) -> Option<u64>,
}

impl Host<'_> {
    /// Examines the device with a number such as `253:4`.
    fn examine(&self, number: &str, is_device: bool) -> Storage {
        let mut found = Storage {
            is_device,
            ..Storage::default()
        };
        // btrfs, ZFS and network file systems have no device.
        if let Ok(device) = self.device(number).canonicalize() {
            found.skips_zeroes = self.follow(&device, is_device, &mut found) && is_device;
        }
        found
    }

    fn device(&self, number: &str) -> PathBuf {
        self.sys.join("dev/block").join(number)
    }

    /// Adds the thin storage below a device to `found`. Returns [`Storage::skips_zeroes`] for it.
    fn follow(&self, device: &Path, is_direct: bool, found: &mut Storage) -> bool {
        if let Some(disk) = device.parent()
            && device.join("partition").exists()
        {
            return self.follow(disk, false, found);
        }
        let name = device.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("zd") {
            found.zvols.push((name.into_owned(), is_direct));
            return true;
        }
        if let Some(provisioning) = Provisioning::of(device) {
            found.has_undefined_holes |= provisioning.is_thin && !provisioning.reads_zeroes;
            return provisioning.reads_zeroes && !provisioning.zeroing_unmaps;
        }
        let entries = fs::read_dir(device.join("slaves")).into_iter().flatten();
        let lower = Vec::from_iter(entries.filter_map(|e| e.ok()?.path().canonicalize().ok()));
        let status = attribute(device, "dm/name").map(|name| (self.ask)(&name, Query::Status));
        let is_transparent = match status {
            None => false,
            Some(Ok(targets)) => match &targets[..] {
                [target] if target.kind == "thin" => {
                    let volume = self.thin_volume(device, target, is_direct);
                    return note_volume(volume, found);
                }
                _ => (targets.iter()).all(|t| TRANSPARENT_TARGETS.contains(&t.kind.as_str())),
            },
            // Only root may ask. LVM marks its pools, so that other volumes cause no false alarm.
            Some(Err(error)) if lower.iter().any(|device| is_lvm_pool(device)) => {
                return note_volume(Err(error), found);
            }
            Some(Err(_)) => false,
        };
        let skips = Vec::from_iter(lower.iter().map(|d| self.follow(d, false, found)));
        is_transparent && !skips.is_empty() && !skips.contains(&false)
    }

    /// Returns a volume, and whether its unused chunks read as zeroes for good. The formats are in
    /// the kernel's `Documentation/admin-guide/device-mapper/thin-provisioning.rst`.
    fn thin_volume(
        &self,
        device: &Path,
        status: &Target,
        is_direct: bool,
    ) -> io::Result<(ThinVolume, bool)> {
        let ask = |device: &Path, query| {
            let name = attribute(device, "dm/name").ok_or(io::ErrorKind::NotFound)?;
            let target = (self.ask)(&name, query)?.pop();
            target.ok_or_else(|| io::Error::other(format!("{name} has no table")))
        };
        let table = ask(device, Query::Table)?;
        let pool = self.device(table.word(0).unwrap_or_default());
        let (pool_table, pool_status) = (ask(&pool, Query::Table)?, ask(&pool, Query::Status)?);
        let parse = || {
            let number = |word: &str| word.parse::<u64>().ok();
            let chunk_bytes = number(pool_table.word(2)?)? * SECTOR_BYTES;
            let (used, total) = pool_status.word(2)?.split_once('/')?;
            let free_chunks = match pool_status.word(4)? {
                "rw" => number(total)?.saturating_sub(number(used)?),
                _ => 0,
            };
            let (name, is_lvm) = (attribute(&pool, "dm/name")?, is_lvm_pool(&pool));
            let used_bytes = number(status.word(0)?)? * SECTOR_BYTES;
            let shared_chunks = || {
                let metadata = self.device(pool_table.word(0)?).canonicalize().ok()?;
                let metadata = Path::new("/dev").join(metadata.file_name()?);
                (self.shared_chunks)(&metadata, number(table.word(1)?)?)
            };
            // Without the metadata, every chunk counts as shared.
            let shared_bytes = shared_chunks().map_or(u64::MAX, |n| n.saturating_mul(chunk_bytes));
            Some(ThinVolume {
                device: device.file_name()?.to_string_lossy().into_owned(),
                pool: ThinPool {
                    name: if is_lvm { lvm_name(&name) } else { name },
                    is_lvm,
                    free_bytes: free_chunks * chunk_bytes,
                    clears_chunks: !pool_table.text.contains("skip_block_zeroing"),
                    takes_discards: !pool_table.text.contains("ignore_discard"),
                },
                bytes: status.sectors * SECTOR_BYTES,
                used_bytes,
                shared_bytes: shared_bytes.min(used_bytes),
                is_direct,
            })
        };
        let volume = parse()
            .ok_or_else(|| io::Error::other(format!("its status is {:?}", pool_status.text)))?;
        // The unused chunks of a snapshot can show an origin outside the pool.
        let has_zeroes = volume.pool.clears_chunks && table.word(2).is_none();
        Ok((volume, has_zeroes))
    }
}

/// Adds the result of [`Host::thin_volume`] to `found`, and returns its flag.
fn note_volume(volume: io::Result<(ThinVolume, bool)>, found: &mut Storage) -> bool {
    match volume {
        Ok((volume, has_zeroes)) => {
            found.volumes.push(volume);
            has_zeroes
        }
        Err(error) => {
            found.unknown = Some(error.to_string());
            false
        }
    }
}

fn attribute(device: &Path, name: &str) -> Option<String> {
    let text = bounded::text(device.join(name)).ok()?;
    Some(text.trim_end().to_owned())
}

fn is_lvm_pool(device: &Path) -> bool {
    attribute(device, "dm/uuid").is_some_and(|id| id.starts_with("LVM-") && id.ends_with("-tpool"))
}

/// Converts `my--vg-pool-tpool` to `my-vg/pool`.
fn lvm_name(mapped: &str) -> String {
    let name = mapped.strip_suffix("-tpool").unwrap_or(mapped);
    Vec::from_iter(name.split("--").map(|part| part.replace('-', "/"))).join("-")
}

/// The page "logical block provisioning" of a SCSI disk, such as a SAN volume.
struct Provisioning {
    is_thin: bool,
    /// Whether unmapped blocks read as zeroes.
    reads_zeroes: bool,
    /// Whether the kernel's command for zeroes, WRITE SAME, unmaps the blocks.
    zeroing_unmaps: bool,
}

impl Provisioning {
    fn of(disk: &Path) -> Option<Self> {
        const LBPWS: u8 = 0b0110_0000;
        const LBPRZ: u8 = 0b0000_0100;
        const TYPE: u8 = 0b111;
        const THIN: u8 = 2;
        let page = bounded::read(disk.join("device/vpd_pgb2")).ok()?;
        let (flags, kind) = (page.get(5)?, page.get(6)?);
        // Some host adapters pass on no WRITE SAME.
        let can_zero = attribute(disk, "queue/write_zeroes_max_bytes").is_some_and(|b| b != "0");
        Some(Self {
            is_thin: kind & TYPE == THIN,
            reads_zeroes: flags & LBPRZ != 0,
            zeroing_unmaps: can_zero && flags & LBPWS != 0,
        })
    }
}
