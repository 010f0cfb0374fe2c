//! The table of volumes: which there are, and how large they are. Like the membership it is changed by committed records only, at
//! their place in the one order, so that it has a raw form for records, frames and the superblock.
//!
//! A volume keeps its place in the table, which is its [`VolumeId`], for life. One that was removed leaves a hole, which a later
//! one may take.

use arrayvec::ArrayVec;

use crate::layout::{Field, Flag, List, Place};
use crate::meta::config::Name;
use crate::types::*;

/// The largest volume (1 PiB).
pub const VOLUME_BYTES_MAX: u64 = 1 << 50;

/// A volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VolumeRecord {
    /// Its name; empty if this is a hole.
    pub name: Name,
    /// Its size in bytes; 0 of a hole.
    pub bytes: u64,
}

/// The volumes of a resource, by their ids.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Volumes {
    /// One was made smaller or removed once: what is beyond a volume's end may have been something.
    pub shrunk: bool,
    list: ArrayVec<VolumeRecord, VOLUMES_MAX>,
}

/// Why a table can not be changed so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VolumesError {
    /// No such volume.
    #[error("there is no such volume")]
    Unknown,
    /// The name is taken.
    #[error("a volume of this name already exists")]
    Exists,
    /// There are as many as there can be.
    #[error("the limit of {VOLUMES_MAX} volumes is reached")]
    Full,
    /// No size for a volume.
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
    /// The volumes that there are, with their ids.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (VolumeId, &VolumeRecord)> {
        let ids = (0..self.places()).map(VolumeId);
        ids.zip(&self.list).filter(|(_, v)| v.bytes > 0)
    }

    /// The volume of an id.
    #[must_use]
    pub fn get(&self, id: VolumeId) -> Option<&VolumeRecord> {
        self.list
            .get(usize::from(id.0))
            .filter(|volume| volume.bytes > 0)
    }

    /// The volume of a name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<(VolumeId, &VolumeRecord)> {
        self.iter().find(|(_, v)| v.name.as_str() == name)
    }

    /// Bytes of a volume; 0 if there is none.
    #[must_use]
    pub fn bytes(&self, id: VolumeId) -> u64 {
        self.get(id).map_or(0, |v| v.bytes)
    }

    /// Blocks of a volume; 0 if there is none.
    #[must_use]
    pub fn blocks(&self, id: VolumeId) -> u64 {
        self.bytes(id) / BLOCK_BYTES_U64
    }

    /// The sizes in bytes by id, of holes 0.
    pub fn sizes(&self) -> impl Iterator<Item = u64> + Clone {
        self.list.iter().map(|v| v.bytes)
    }

    /// All places in the table; a hole has no name and no bytes.
    pub fn slots(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.list.iter()
    }

    /// Places in the table, holes included.
    #[must_use]
    pub fn places(&self) -> u16 {
        u16::try_from(self.list.len()).expect("at most 16 volumes")
    }

    /// Whether nothing of the other table is missing here: every volume of it is here, and not smaller.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.iter().all(|(id, v)| {
            self.get(id)
                .is_some_and(|own| own.name == v.name && own.bytes >= v.bytes)
        })
    }

    /// How many bytes of a volume of `next` are in this table already, as that volume.
    #[must_use]
    pub fn common_bytes(&self, next: &Self, id: VolumeId) -> u64 {
        match (self.get(id), next.get(id)) {
            (Some(own), Some(v)) if own.name == v.name => own.bytes.min(v.bytes),
            _ => 0,
        }
    }

    /// Whether a volume can have a store at a place while these are the node's: not if the place is another one's, or if a volume of
    /// that name is at another place.
    #[must_use]
    pub fn may_have(&self, id: VolumeId, name: &str) -> bool {
        self.get(id).is_none_or(|v| v.name.as_str() == name)
            && self.find(name).is_none_or(|(at, _)| at == id)
    }

    /// Whether the same volumes, of the same sizes, are at the same places: whatever there was before.
    #[must_use]
    pub fn has_same_places(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }

    /// Whether a record can carry it.
    fn is_valid(&self) -> bool {
        self.list.iter().enumerate().all(|(slot, volume)| {
            let is_hole = *volume == VolumeRecord::default();
            let is_named =
                !volume.name.is_empty() && self.list[..slot].iter().all(|v| v.name != volume.name);
            is_hole || (is_named && is_size(volume.bytes))
        })
    }

    /// A number that is the same for equal tables.
    #[must_use]
    pub fn digest(&self) -> u32 {
        let mut bytes = [0; Self::BYTES];
        self.write(&mut bytes);
        crc32fast::hash(&bytes)
    }

    /// The same with a volume of another size.
    ///
    /// # Errors
    /// Why that can not be.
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

    /// The same with one more volume.
    ///
    /// # Errors
    /// Why that can not be.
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

    /// The same without a volume.
    ///
    /// # Errors
    /// Why that can not be.
    pub fn without(&self, name: &str) -> Result<Self, VolumesError> {
        let (id, _) = self.find(name).ok_or(VolumesError::Unknown)?;
        let mut next = self.clone();
        next.shrunk = true;
        next.list[usize::from(id.0)] = VolumeRecord::default();
        Ok(next)
    }
}

layout!(VolumeRecord: 72 { name: 0, bytes: 64 });

/// Where the parts of a table are: in records and frames, or in the superblock.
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
