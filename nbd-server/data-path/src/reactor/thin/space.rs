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
    /// Returns the demands of `bytes` that are written to `path` at unknown places.
    #[must_use]
    pub fn writing(&self, path: &Path, bytes: u64) -> Vec<Demand> {
        let demand = |volume: &ThinVolume| Demand {
            path: path.to_owned(),
            volume: volume.clone(),
            bytes: bytes.min(volume.bytes.saturating_sub(volume.used_bytes)),
            is_for_clearing: false,
        };
        self.volumes.iter().map(demand).collect()
    }

    /// Returns the demands of `path` once its first `bytes` are written. `held_bytes` of them have
    /// their space already, unless the path is a thin volume, which knows that number itself.
    #[must_use]
    pub fn filling(&self, path: &Path, bytes: u64, held_bytes: u64) -> Vec<Demand> {
        let held_bytes = match &self.volumes[..] {
            [volume] if volume.is_direct => volume.used_bytes,
            _ => held_bytes,
        };
        self.writing(path, bytes.saturating_sub(held_bytes))
    }

    /// Like [`Self::filling`], for a store that only has to read as zeroes.
    ///
    /// # Errors
    /// Returns a message if the zeroes would go to a pool whose free space is unknown.
    pub fn zeroing(&self, path: &Path, bytes: u64, held_bytes: u64) -> Result<Vec<Demand>, String> {
        if !self.is_device || self.skips_zeroes {
            return Ok(Vec::new());
        }
        if let Some(why) = &self.unknown {
            return Err(format!(
                "zeroing {} could fill its thin pool, whose free space cannot be read ({why}): run \
                 replctl and repld as root, or use a store that is not thin",
                path.display()
            ));
        }
        let mut demands = self.filling(path, bytes, held_bytes);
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
}

/// Returns the pools that cannot meet these demands.
#[must_use]
pub fn shortages(demands: &[Demand]) -> Vec<Shortage> {
    let (mut pools, mut unused) = (BTreeMap::new(), BTreeMap::new());
    for demand in demands {
        let volume = &demand.volume;
        // The files on one volume cannot take more than that volume lacks.
        let unused_bytes = volume.bytes.saturating_sub(volume.used_bytes);
        let left = unused.entry(&volume.device).or_insert(unused_bytes);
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
        });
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
        format!(
            "the thin pool {name} has {} free, but {} {verb} {} and a reserve of {}. A full pool \
             fails the writes to all its volumes: {remedy}",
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
