//! The volume table: the names and sizes of a resource's volumes.
//!
//! Like the membership, the table is changed only by committed records, at their position in the
//! log. It has an encoding for records, frames and the superblock.
//!
//! A volume keeps its slot in the table, which is its [`VolumeId`], until it is removed. A removed
//! volume leaves an empty slot, which a later volume may take.

use arrayvec::ArrayVec;

use crate::layout::{Field, Flag, List, Place};
use crate::meta::config::Name;
use crate::types::*;

/// The largest volume (1 PiB).
pub const VOLUME_BYTES_MAX: u64 = 1 << 50;

/// One slot of the volume table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VolumeRecord {
    /// The volume's name. Empty for an empty slot.
    pub name: Name,
    /// The volume's size in bytes. 0 for an empty slot.
    pub bytes: u64,
}

/// The volumes of a resource, by their ids.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Volumes {
    /// Whether any volume was ever shrunk or removed, so that old data may exist beyond a volume's
    /// end.
    pub shrunk: bool,
    list: ArrayVec<VolumeRecord, VOLUMES_MAX>,
}

/// Why a change of the volume table is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VolumesError {
    /// No such volume.
    #[error("there is no such volume")]
    Unknown,
    /// The name is taken.
    #[error("a volume of this name already exists")]
    Exists,
    /// All slots are in use.
    #[error("the limit of {VOLUMES_MAX} volumes is reached")]
    Full,
    /// The size is invalid.
    #[error("a volume's size must be a multiple of 4 KiB, from 4 KiB to 1 PiB")]
    Size,
}

fn is_size(bytes: u64) -> bool {
    bytes > 0 && bytes.is_multiple_of(BLOCK_BYTES_U64) && bytes <= VOLUME_BYTES_MAX
}

impl FromIterator<VolumeRecord> for Volumes {
    /// # Panics
    /// If there are more than 16.
    fn from_iter<T: IntoIterator<Item = VolumeRecord>>(volumes: T) -> Self {
        Self {
            shrunk: false,
            list: volumes.into_iter().collect(),
        }
    }
}

impl Volumes {
    /// Returns the volumes with their ids, skipping empty slots.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (VolumeId, &VolumeRecord)> {
        let ids = (0..self.places()).map(VolumeId);
        ids.zip(&self.list).filter(|(_, v)| v.bytes > 0)
    }

    /// Returns the volume with this id.
    #[must_use]
    pub fn get(&self, id: VolumeId) -> Option<&VolumeRecord> {
        self.list
            .get(usize::from(id.0))
            .filter(|volume| volume.bytes > 0)
    }

    /// Returns the volume with this name, and its id.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<(VolumeId, &VolumeRecord)> {
        self.iter().find(|(_, v)| v.name.as_str() == name)
    }

    /// Returns a volume's size in bytes, or 0 if there is no such volume.
    #[must_use]
    pub fn bytes(&self, id: VolumeId) -> u64 {
        self.get(id).map_or(0, |v| v.bytes)
    }

    /// Returns a volume's size in blocks, or 0 if there is no such volume.
    #[must_use]
    pub fn blocks(&self, id: VolumeId) -> u64 {
        self.bytes(id) / BLOCK_BYTES_U64
    }

    /// Returns the size of each slot in bytes. An empty slot yields 0.
    pub fn sizes(&self) -> impl Iterator<Item = u64> + Clone {
        self.list.iter().map(|v| v.bytes)
    }

    /// Returns all slots. An empty slot has an empty name and size 0.
    pub fn slots(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.list.iter()
    }

    /// Returns the number of slots, including empty ones.
    #[must_use]
    pub fn places(&self) -> u16 {
        u16::try_from(self.list.len()).expect("at most 16 volumes")
    }

    /// Returns whether every volume of `other` is in the same slot here, and is at least as large.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.iter().all(|(id, v)| {
            self.get(id)
                .is_some_and(|own| own.name == v.name && own.bytes >= v.bytes)
        })
    }

    /// Returns how many bytes of volume `id` are kept when this table changes to `next`. Returns 0
    /// unless the slot holds the same volume in both.
    #[must_use]
    pub fn common_bytes(&self, next: &Self, id: VolumeId) -> u64 {
        match (self.get(id), next.get(id)) {
            (Some(own), Some(v)) if own.name == v.name => own.bytes.min(v.bytes),
            _ => 0,
        }
    }

    /// Returns whether a store for volume `name` can be created in slot `id` while this table is in
    /// effect. It cannot if another volume occupies the slot, or if `name` is in another slot.
    #[must_use]
    pub fn may_have(&self, id: VolumeId, name: &str) -> bool {
        self.get(id).is_none_or(|v| v.name.as_str() == name)
            && self.find(name).is_none_or(|(at, _)| at == id)
    }

    /// Returns whether both tables have the same volumes and sizes in the same slots. Ignores
    /// `shrunk` and empty slots.
    #[must_use]
    pub fn has_same_places(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }

    /// Returns whether a decoded table is well-formed.
    fn is_valid(&self) -> bool {
        self.list.iter().enumerate().all(|(slot, volume)| {
            let is_hole = *volume == VolumeRecord::default();
            let is_named =
                !volume.name.is_empty() && self.list[..slot].iter().all(|v| v.name != volume.name);
            is_hole || (is_named && is_size(volume.bytes))
        })
    }

    /// Returns a checksum of the table, for comparison with another node's.
    #[must_use]
    pub fn digest(&self) -> u32 {
        let mut bytes = [0; Self::BYTES];
        self.write(&mut bytes);
        crc32fast::hash(&bytes)
    }

    /// Returns a copy in which volume `name` has the size `bytes`.
    ///
    /// # Errors
    /// If the size is invalid, or there is no such volume.
    pub fn resized(&self, name: &str, bytes: u64) -> Result<Self, VolumesError> {
        if !is_size(bytes) {
            return Err(VolumesError::Size);
        }
        let (id, volume) = self.find(name).ok_or(VolumesError::Unknown)?;
        let mut next = self.clone();
        next.shrunk |= bytes < volume.bytes;
        next.list[usize::from(id.0)].bytes = bytes;
        Ok(next)
    }

    /// Returns a copy with a new volume in the first free slot.
    ///
    /// # Errors
    /// If the size is invalid, the name is empty or taken, or the table is full.
    pub fn with(&self, name: Name, bytes: u64) -> Result<Self, VolumesError> {
        if !is_size(bytes) || name.is_empty() {
            return Err(VolumesError::Size);
        }
        if self.find(&name).is_some() {
            return Err(VolumesError::Exists);
        }
        let mut next = self.clone();
        let volume = VolumeRecord { name, bytes };
        match next.list.iter_mut().find(|v| v.bytes == 0) {
            Some(hole) => *hole = volume,
            None => next.list.try_push(volume).map_err(|_| VolumesError::Full)?,
        }
        Ok(next)
    }

    /// Returns a copy without volume `name`.
    ///
    /// # Errors
    /// If there is no such volume.
    pub fn without(&self, name: &str) -> Result<Self, VolumesError> {
        let (id, _) = self.find(name).ok_or(VolumesError::Unknown)?;
        let mut next = self.clone();
        next.shrunk = true;
        next.list[usize::from(id.0)] = VolumeRecord::default();
        Ok(next)
    }
}

layout!(VolumeRecord: 72 { name: 0, bytes: 64 });

/// The place of a volume table. The superblock uses different offsets than records and frames.
pub(super) struct VolumesAt {
    pub(super) shrunk: Flag,
    pub(super) list: List,
}

impl Place<Volumes> for VolumesAt {
    fn put(&self, volumes: &Volumes, out: &mut [u8]) {
        self.shrunk.put(&volumes.shrunk, out);
        self.list.put(&volumes.list, out);
    }

    fn get(&self, bytes: &[u8]) -> Option<Volumes> {
        let volumes = Volumes {
            shrunk: self.shrunk.get(bytes)?,
            list: self.list.get(bytes)?,
        };
        volumes.is_valid().then_some(volumes)
    }
}

const VOLUMES_AT: VolumesAt = VolumesAt {
    shrunk: Flag(2, 1),
    list: List {
        length_at: 0,
        items_at: 8,
    },
};

impl Field for Volumes {
    const BYTES: usize = 1160;

    fn write(&self, out: &mut [u8]) {
        VOLUMES_AT.put(self, out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        VOLUMES_AT.get(bytes)
    }
}

#[cfg(test)]
mod tests;
