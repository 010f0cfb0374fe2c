//! The table of write leases (protocol W1). Like the volume table, it is changed only by records,
//! and has one encoding for records, frames and the superblock.

use crate::layout::Field;
use crate::meta::fences::FenceMark;
use crate::types::*;
use crate::write_lease::{Claim, LeaseNumber};

/// The bits of a tag, and of the checksum of an owner's name.
const LOW_24: u32 = 0xff_ffff;
/// The bits of the owner's fence mark that a lease keeps.
const MARK_MASK: u16 = (1 << 14) - 1;

/// The state of one slot of the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LeaseState {
    /// The lease is over, or the slot never had one.
    #[default]
    Ended,
    /// The owner may connect.
    Active,
    /// Written only by versions up to 0.7.0, for a start before the promotion. The log may lack
    /// writes that the owner was told are done, so the lease is void (W6).
    Provisional,
    /// The lease belongs to a rewind, and keeps all other clients out until it is released (U10).
    Rewinding,
}

/// The latest lease of one slot of the volume table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteLease {
    /// The lease's number, which stays when the lease ends. 0 if the slot never had a lease.
    pub number: LeaseNumber,
    /// See [`Claim::tag`].
    pub tag: u32,
    /// Whether the lease lasts.
    pub state: LeaseState,
    /// The low bits of the CRC32 of the owner's name. A hello ensures that they differ between
    /// nodes.
    owner_crc: u32,
    /// The low bits of the owner's fence mark at the grant.
    mark: u16,
}

fn owner_crc(name: &str) -> u32 {
    crc32fast::hash(name.as_bytes()) & LOW_24
}

impl WriteLease {
    /// Whether the lease has not ended.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.state != LeaseState::Ended
    }

    pub(crate) fn is_rewinding(&self) -> bool {
        self.state == LeaseState::Rewinding
    }

    /// Whether the node `name` is the owner.
    #[must_use]
    pub fn is_owned_by(&self, name: &str) -> bool {
        self.owner_crc == owner_crc(name)
    }

    /// Whether this is the lease of `claim`, and has not ended. The caller compares the history.
    pub(crate) fn backs(&self, claim: Claim) -> bool {
        self.is_live() && (self.number, self.tag) == (claim.number, claim.tag)
    }

    /// Whether the owner was fenced after the grant, given its current `mark`. An unfence since
    /// then makes no difference.
    pub(crate) fn is_fenced_by(&self, mark: FenceMark) -> bool {
        let ahead = mark.low_bits().wrapping_sub(self.mark) & MARK_MASK;
        (1..=MARK_MASK / 2).contains(&ahead)
    }

    pub(crate) fn claim(&self, history: HistoryId) -> Claim {
        Claim {
            history,
            number: self.number,
            tag: self.tag,
        }
    }
}

/// The number, then 64 bits: 24 each for the tag and the owner, 14 for the mark, 2 for the state.
impl Field for WriteLease {
    const BYTES: usize = 12;

    fn write(&self, out: &mut [u8]) {
        let state: u64 = match self.state {
            LeaseState::Ended => 0,
            LeaseState::Active => 1,
            LeaseState::Provisional => 2,
            LeaseState::Rewinding => 3,
        };
        let bits = u64::from(self.tag & LOW_24)
            | u64::from(self.owner_crc) << 24
            | u64::from(self.mark) << 48
            | state << 62;
        self.number.0.write(out);
        bits.write(&mut out[4..]);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (number, bits) = (u32::read(bytes)?, u64::read(bytes.get(4..)?)?);
        let state = match bits >> 62 {
            0 => LeaseState::Ended,
            1 => LeaseState::Active,
            2 => LeaseState::Provisional,
            _ => LeaseState::Rewinding,
        };
        (number > 0 || bits == 0).then_some(Self {
            number: LeaseNumber(number),
            tag: bits as u32 & LOW_24,
            state,
            owner_crc: (bits >> 24) as u32 & LOW_24,
            mark: (bits >> 48) as u16 & MARK_MASK,
        })
    }
}

/// The write leases of all volumes. The default value is the table before the first lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteLeases {
    slots: [WriteLease; VOLUMES_MAX],
    /// The high bits of the history of the last grant. A forced promotion changes the history
    /// without a record, so this is how its Primary recognizes the former leases.
    history: u32,
}

layout!(WriteLeases: 196 { slots: 0, history: 192 });

fn high_bits(history: HistoryId) -> u32 {
    (history.0 >> 96) as u32
}

impl WriteLeases {
    /// Returns the latest lease of a volume. A slot that does not exist never had one.
    #[must_use]
    pub fn get(&self, volume: VolumeId) -> WriteLease {
        let slot = self.slots.get(usize::from(volume.0));
        slot.copied().unwrap_or_default()
    }

    /// Returns the latest lease of each slot that ever had one.
    pub fn iter(&self) -> impl Iterator<Item = (VolumeId, WriteLease)> + use<> {
        let slots = (0..).map(VolumeId).zip(self.slots);
        slots.filter(|(_, lease)| lease.number > LeaseNumber(0))
    }

    /// Whether no lease was ever granted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.highest() == LeaseNumber(0)
    }

    /// The highest number that was ever granted.
    pub(crate) fn highest(&self) -> LeaseNumber {
        let numbers = self.slots.iter().map(|lease| lease.number);
        numbers.max().unwrap_or_default()
    }

    /// The volume whose lease backs `claim`.
    pub(crate) fn volume_of(&self, claim: Claim) -> Option<VolumeId> {
        let found = self.iter().find(|(_, lease)| lease.backs(claim));
        found.map(|(volume, _)| volume)
    }

    /// Whether the leases were granted in `history`.
    pub(crate) fn is_of(&self, history: HistoryId) -> bool {
        self.history == high_bits(history)
    }

    /// Gives a volume a new active lease, and returns its claim. `owner` is a node's name and its
    /// current fence mark. Returns `None` if the numbers are used up.
    ///
    /// The caller must first end the leases of any other history.
    ///
    /// # Panics
    /// If the volume id is [`VOLUMES_MAX`] or higher.
    pub fn grant(
        &mut self,
        volume: VolumeId,
        history: HistoryId,
        (owner, mark): (&str, FenceMark),
        random: u64,
    ) -> Option<Claim> {
        let lease = WriteLease {
            number: LeaseNumber(self.highest().0.checked_add(1)?),
            tag: random as u32 & LOW_24,
            state: LeaseState::Active,
            owner_crc: owner_crc(owner),
            mark: mark.low_bits() & MARK_MASK,
        };
        self.slots[usize::from(volume.0)] = lease;
        self.history = high_bits(history);
        Some(lease.claim(history))
    }

    /// Changes the state of a volume's lease, unless it has ended.
    pub(crate) fn set_state(&mut self, volume: VolumeId, state: LeaseState) {
        let slot = self.slots.get_mut(usize::from(volume.0));
        if let Some(lease) = slot.filter(|lease| lease.is_live()) {
            lease.state = state;
        }
    }
}

/// A table of write leases, and the record from which it is known to hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteLeasesAt {
    /// The record that introduced the table, or a later one if that is not known.
    pub at: Seq,
    /// The table.
    pub leases: WriteLeases,
}

impl WriteLeasesAt {
    /// The table that a superblock or a resync gives for record `floor`. An empty table has held
    /// from the beginning.
    #[must_use]
    pub fn as_of(floor: Seq, leases: WriteLeases) -> Self {
        let at = if leases.is_empty() { Seq(0) } else { floor };
        Self { at, leases }
    }
}

#[cfg(test)]
pub(crate) mod tests;
