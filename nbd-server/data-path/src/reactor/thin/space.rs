//! Adds up the space that files and devices can take from thin pools, and words a shortage.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::{Storage, ThinPool, ThinVolume};
use crate::host::space::rounded;

/// A pool must keep a tenth of a demand free, up to this much. Its other volumes go on writing, and
/// it allocates whole chunks.
const SPARE_BYTES_MAX: u64 = 1 << 30;

/// The space that a file or device can take from one thin volume's pool.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Demand {
    /// The file or device.
    pub path: PathBuf,
    /// The thin volume below it.
    pub volume: ThinVolume,
    /// The further space.
    pub bytes: u64,
    /// Whether the space is needed only because the pool does not clear new chunks.
    pub is_for_clearing: bool,
}

impl Storage {
    /// Returns a demand for each thin volume, of the size that `bytes` returns for it.
    fn demands(&self, path: &Path, bytes: impl Fn(&ThinVolume) -> u64) -> Vec<Demand> {
        let demand = |volume: &ThinVolume| Demand {
            path: path.to_owned(),
            volume: volume.clone(),
            bytes: bytes(volume).min(volume.lacking_bytes()),
            is_for_clearing: false,
        };
        self.volumes.iter().map(demand).collect()
    }

    /// Returns the demands of `bytes` that are written to `path` at unknown places.
    #[must_use]
    pub fn writing(&self, path: &Path, bytes: u64) -> Vec<Demand> {
        self.demands(path, |_| bytes)
    }

    /// Like [`Self::writing`], if all but `new_bytes` go to places that were written before.
    #[must_use]
    pub fn overwriting(&self, path: &Path, bytes: u64, new_bytes: u64) -> Vec<Demand> {
        self.demands(path, |v| {
            bytes.min(new_bytes.saturating_add(v.shared_bytes))
        })
    }

    /// Returns the part of the first `bytes` that has no space yet. `held_bytes` of them have it,
    /// unless the path is a thin volume, which knows that number itself.
    #[must_use]
    pub fn unwritten_bytes(&self, bytes: u64, held_bytes: u64) -> u64 {
        bytes.saturating_sub(match &self.volumes[..] {
            [volume] if volume.is_direct => volume.used_bytes,
            _ => held_bytes,
        })
    }

    /// Returns the demands of `path` if all of its first `bytes` are written.
    #[must_use]
    pub fn filling(&self, path: &Path, bytes: u64, held_bytes: u64) -> Vec<Demand> {
        self.overwriting(path, bytes, self.unwritten_bytes(bytes, held_bytes))
    }

    /// Returns the demands of a store that has to read as zeroes from `old_bytes` up to `bytes`.
    ///
    /// # Errors
    /// Returns a message if the zeroes would go to a pool whose free space is unknown.
    pub fn zeroing(&self, path: &Path, bytes: u64, old_bytes: u64) -> Result<Vec<Demand>, String> {
        let zero_bytes = bytes.saturating_sub(old_bytes);
        if !self.is_device {
            return Ok(Vec::new());
        } else if self.skips_zeroes {
            // Only old data is overwritten. A discard removes it from a whole store first.
            let mut demands = self.overwriting(path, zero_bytes, 0);
            demands.retain(|demand| old_bytes == 0 && !demand.volume.pool.takes_discards);
            return Ok(demands);
        }
        if let Some(why) = &self.unknown {
            return Err(format!(
                "zeroing {} could fill its thin pool, whose free space cannot be read ({why}): run \
                 replctl and repld as root, or use a store that is not thin",
                path.display()
            ));
        }
        let new_bytes = self.unwritten_bytes(bytes, old_bytes);
        let mut demands = self.overwriting(path, zero_bytes, new_bytes);
        for demand in &mut demands {
            demand.is_for_clearing = !demand.volume.pool.clears_chunks;
        }
        Ok(demands)
    }
}

impl ThinPool {
    /// Returns the advice that makes the pool clear new chunks.
    #[must_use]
    pub fn clearing_advice(&self) -> String {
        match self.is_lvm {
            true => format!("run lvchange --zero y {}", self.name),
            false => "remove skip_block_zeroing from the pool's table".to_owned(),
        }
    }
}

/// A pool that cannot meet its demands.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shortage {
    pool: ThinPool,
    paths: Vec<PathBuf>,
    needed_bytes: u64,
    is_for_clearing: bool,
    has_snapshot: bool,
}

/// Returns the pools that cannot meet these demands.
#[must_use]
pub fn shortages(demands: &[Demand]) -> Vec<Shortage> {
    let (mut pools, mut unused) = (BTreeMap::new(), BTreeMap::new());
    for demand in demands {
        let volume = &demand.volume;
        // The files on one volume cannot take more than that volume lacks.
        let left = unused
            .entry(&volume.device)
            .or_insert(volume.lacking_bytes());
        let bytes = demand.bytes.min(*left);
        if bytes == 0 {
            continue;
        }
        *left -= bytes;
        let shortage = pools.entry(&volume.pool.name).or_insert(Shortage {
            pool: volume.pool.clone(),
            paths: Vec::new(),
            needed_bytes: 0,
            is_for_clearing: false,
            has_snapshot: false,
        });
        shortage.has_snapshot |= volume.shared_bytes > 0;
        shortage.needed_bytes += bytes;
        shortage.is_for_clearing |= demand.is_for_clearing;
        if !shortage.paths.contains(&demand.path) {
            shortage.paths.push(demand.path.clone());
        }
    }
    let all = pools.into_values();
    all.filter(|pool| pool.missing_bytes() > 0).collect()
}

impl Shortage {
    /// Returns the name that the pool's own tools use.
    #[must_use]
    pub fn pool_name(&self) -> &str {
        &self.pool.name
    }

    fn spare_bytes(&self) -> u64 {
        (self.needed_bytes / 10).min(SPARE_BYTES_MAX)
    }

    fn missing_bytes(&self) -> u64 {
        (self.needed_bytes + self.spare_bytes()).saturating_sub(self.pool.free_bytes)
    }

    fn text(&self, verb: &str) -> String {
        let name = &self.pool.name;
        let paths = Vec::from_iter(self.paths.iter().map(|path| path.to_string_lossy()));
        let missing_mib = self.missing_bytes().div_ceil(1 << 20);
        let remedy = match self.pool.is_lvm {
            true => format!("run lvextend --size +{missing_mib}M {name}"),
            false => format!("give the pool {missing_mib} MiB more"),
        };
        let snapshot = match self.has_snapshot {
            true => ". That includes the chunks that a snapshot may share, until it is removed",
            false => "",
        };
        format!(
            "the thin pool {name} has {} free, but {} {verb} {} and a reserve of {}{snapshot}. A \
             full pool fails the writes to all its volumes: {remedy}",
            rounded(self.pool.free_bytes),
            paths.join(", "),
            rounded(self.needed_bytes),
            rounded(self.spare_bytes()),
        )
    }

    /// Returns the message for space that is needed now.
    #[must_use]
    pub fn refusal(&self) -> String {
        let text = self.text("would take");
        match self.is_for_clearing {
            true => format!(
                "{text}. A store must be written in full because this pool does not clear new \
                 chunks. To keep it thin instead, {}",
                self.pool.clearing_advice()
            ),
            false => text,
        }
    }

    /// Returns the message for space that is needed once the files are full.
    #[must_use]
    pub fn warning(&self) -> String {
        self.text("can take another")
    }
}
