//! The durable reasons to doubt a vote or a history (protocol D6, X2 and X3).

use crate::layout::Place;
use crate::types::*;

/// A short form of a witness's incarnation, for the superblock's spare bytes. It is never 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WitnessTag(u16);

newtypes! { WitnessTag: |tag| (tag != 0).then_some(Self(tag)) }

impl WitnessTag {
    /// Returns the tag of an incarnation.
    #[must_use]
    pub fn of(incarnation: Incarnation) -> Self {
        Self((crc32fast::hash(&incarnation.0.to_le_bytes()) as u16).max(1))
    }
}

/// A short form of a history id. It is never 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryTag(u32);

impl HistoryTag {
    /// Returns the tag of a history.
    #[must_use]
    pub fn of(history: HistoryId) -> Self {
        Self(crc32fast::hash(&history.0.to_le_bytes()).max(1))
    }
}

/// A forced promotion that has left this node's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KnownFork {
    /// The forced node's history.
    pub history: HistoryTag,
    /// The forced node's position in this node's newest config.
    pub entry: u8,
    /// Whether an operator has chosen to keep this node's history. Only a witness stores that.
    pub is_dismissed: bool,
}

/// Why the data nodes no longer count a witness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DistrustReason {
    /// Two processes have answered with its incarnation at the same time.
    Copied,
    /// It remembers records that no data node has, and an operator has given those up.
    Overruled,
}

/// A witness whose vote this node does not count, although the config still lists it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Distrust {
    /// The witness.
    pub witness: WitnessTag,
    /// The reason.
    pub reason: DistrustReason,
}

/// The cautions of one node. Versions below feature level 4 ignore them, and write zeroes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Cautions {
    /// The newest forced promotion that this node has met.
    pub fork: Option<KnownFork>,
    /// The witness that this node does not count.
    pub distrust: Option<Distrust>,
    /// Whether a witness's report is the only evidence that this node's log is damaged.
    pub is_rollback_unconfirmed: bool,
}

impl Cautions {
    /// The forced promotion that has superseded this node's history, if there is one.
    #[must_use]
    pub fn superseding_fork(&self) -> Option<KnownFork> {
        self.fork.filter(|fork| !fork.is_dismissed)
    }
}

/// The place of the cautions in the superblock.
pub(crate) struct CautionsAt;

impl CautionsAt {
    const FLAGS: usize = 3361;
    const HISTORY: usize = 3364;
    const WITNESS: usize = 3862;

    const ENTRY: u8 = 7;
    const DISMISSED: u8 = 8;
    const OVERRULED: u8 = 16;
    const UNCONFIRMED: u8 = 32;
}

const _: () = assert!(NODES_MAX <= CautionsAt::ENTRY as usize + 1);

impl Place<Cautions> for CautionsAt {
    fn put(&self, cautions: &Cautions, out: &mut [u8]) {
        let mut flags = Self::UNCONFIRMED * u8::from(cautions.is_rollback_unconfirmed);
        if let Some(fork) = cautions.fork {
            Self::HISTORY.put(&fork.history.0, out);
            flags |= fork.entry & Self::ENTRY | (Self::DISMISSED * u8::from(fork.is_dismissed));
        }
        if let Some(Distrust { witness, reason }) = cautions.distrust {
            Self::WITNESS.put(&witness, out);
            flags |= Self::OVERRULED * u8::from(reason == DistrustReason::Overruled);
        }
        Self::FLAGS.put(&flags, out);
    }

    fn get(&self, bytes: &[u8]) -> Option<Cautions> {
        let (flags, history): (u8, u32) = (Self::FLAGS.get(bytes)?, Self::HISTORY.get(bytes)?);
        let reason = match flags & Self::OVERRULED {
            0 => DistrustReason::Copied,
            _ => DistrustReason::Overruled,
        };
        let witness = Self::WITNESS.get(bytes);
        Some(Cautions {
            fork: (history != 0).then_some(KnownFork {
                history: HistoryTag(history),
                entry: flags & Self::ENTRY,
                is_dismissed: flags & Self::DISMISSED != 0,
            }),
            distrust: witness.map(|witness| Distrust { witness, reason }),
            is_rollback_unconfirmed: flags & Self::UNCONFIRMED != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cautions_have_the_documented_bytes() {
        let cautions = Cautions {
            fork: Some(KnownFork {
                history: HistoryTag(0x0403_0201),
                entry: 5,
                is_dismissed: true,
            }),
            distrust: Some(Distrust {
                witness: WitnessTag(0x0605),
                reason: DistrustReason::Overruled,
            }),
            is_rollback_unconfirmed: true,
        };
        let mut block = [0; BLOCK_BYTES];
        assert_eq!(CautionsAt.get(&block), Some(Cautions::default()));
        CautionsAt.put(&cautions, &mut block);
        assert_eq!(block[3360..3369], [0, 0b11_1101, 0, 0, 1, 2, 3, 4, 0]);
        assert_eq!(block[3861..3865], [0, 5, 6, 0]);
        assert_eq!(CautionsAt.get(&block), Some(cautions));
    }
}
