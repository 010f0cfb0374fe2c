//! The messages about votes that must not count (protocol D6, X1 to X3). They travel at the end of
//! a [`Fence`](super::Fence) frame, and only to nodes of feature level 4 or higher.

use crate::layout::{Field, Place};
use crate::meta::cautions::{Distrust, DistrustReason, WitnessTag};
use crate::types::*;

/// A random number that a witness draws when it starts, and again at each new connection. So two
/// copies of a witness differ, even if they were cloned with their memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Session(pub u64);

newtypes! { Session: |number| Some(Self(number)) }

/// A witness's statement that it was in `session` after the session `outlived` had begun.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Presence {
    /// The witness's current session.
    pub session: Session,
    /// The session that a data node has asked about, or 0.
    pub outlived: Session,
}

/// The facts about a node that matter to a peer of any history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stance {
    /// The forced node because of which this witness durably withholds its vote.
    pub withheld_for: Option<NodeId>,
    /// Whether the sender is Primary with a valid lease.
    pub is_serving: bool,
}

/// A message about a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VoteNote {
    /// The sender's stance, whenever it changes.
    Stance {
        /// The stance.
        stance: Stance,
        /// The time until the last lease that the sender has supported ends, in milliseconds.
        lease_left_ms: u32,
    },
    /// From a witness to a data node: its session.
    Present(Presence),
    /// From a data node to a witness: another data node has seen this session. Answered by
    /// [`Self::Present`].
    Challenge(Session),
    /// Between data nodes: a witness's latest [`Self::Present`] to the sender.
    Sighting(WitnessTag, Presence),
    /// Between data nodes: the sender no longer counts this witness.
    Distrust(Distrust),
    /// Between data nodes of feature level 6: the sender's `continue_alone` (O1).
    ContinueAlone(bool),
}

const KIND_AT: usize = 0;
const FLAG_AT: usize = 1;
const NODE_AT: usize = 2;
const WITNESS_AT: usize = 4;
const SESSION_AT: usize = 8;
const OUTLIVED_AT: usize = 16;
const LEASE_AT: usize = 24;

impl Field for VoteNote {
    const BYTES: usize = 32;

    fn write(&self, out: &mut [u8]) {
        let put_presence = |presence: &Presence, out: &mut [u8]| {
            SESSION_AT.put(&presence.session, out);
            OUTLIVED_AT.put(&presence.outlived, out);
        };
        let kind: u8 = match self {
            Self::Stance {
                stance,
                lease_left_ms,
            } => {
                FLAG_AT.put(&stance.is_serving, out);
                NODE_AT.put(&stance.withheld_for, out);
                LEASE_AT.put(lease_left_ms, out);
                1
            }
            Self::Present(presence) => {
                put_presence(presence, out);
                2
            }
            Self::Challenge(session) => {
                SESSION_AT.put(session, out);
                3
            }
            Self::Sighting(witness, presence) => {
                WITNESS_AT.put(witness, out);
                put_presence(presence, out);
                4
            }
            Self::Distrust(Distrust { witness, reason }) => {
                WITNESS_AT.put(witness, out);
                FLAG_AT.put(&(*reason == DistrustReason::Overruled), out);
                5
            }
            Self::ContinueAlone(is_wanted) => {
                FLAG_AT.put(is_wanted, out);
                6
            }
        };
        KIND_AT.put(&kind, out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (kind, flag): (u8, bool) = (KIND_AT.get(bytes)?, FLAG_AT.get(bytes)?);
        let presence = Presence {
            session: SESSION_AT.get(bytes)?,
            outlived: OUTLIVED_AT.get(bytes)?,
        };
        Some(match kind {
            1 => Self::Stance {
                stance: Stance {
                    withheld_for: NODE_AT.get(bytes)?,
                    is_serving: flag,
                },
                lease_left_ms: LEASE_AT.get(bytes)?,
            },
            2 => Self::Present(presence),
            3 => Self::Challenge(presence.session),
            4 => Self::Sighting(WITNESS_AT.get(bytes)?, presence),
            5 => Self::Distrust(Distrust {
                witness: WITNESS_AT.get(bytes)?,
                reason: match flag {
                    true => DistrustReason::Overruled,
                    false => DistrustReason::Copied,
                },
            }),
            6 => Self::ContinueAlone(flag),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_note_has_the_documented_bytes() {
        let witness = WitnessTag::read(&[7, 1]).unwrap();
        let presence = Presence {
            session: Session(8),
            outlived: Session(9),
        };
        let stance = Stance {
            withheld_for: Some(NodeId(3)),
            is_serving: true,
        };
        let (lease_left_ms, reason) = (6, DistrustReason::Overruled);
        let notes: [(VoteNote, &[(usize, u8)]); 6] = [
            (VoteNote::ContinueAlone(true), &[(0, 6), (1, 1)]),
            (
                VoteNote::Stance {
                    stance,
                    lease_left_ms,
                },
                &[(0, 1), (1, 1), (2, 3), (24, 6)],
            ),
            (VoteNote::Present(presence), &[(0, 2), (8, 8), (16, 9)]),
            (VoteNote::Challenge(Session(8)), &[(0, 3), (8, 8)]),
            (
                VoteNote::Sighting(witness, presence),
                &[(0, 4), (4, 7), (5, 1), (8, 8), (16, 9)],
            ),
            (
                VoteNote::Distrust(Distrust { witness, reason }),
                &[(0, 5), (1, 1), (4, 7), (5, 1)],
            ),
        ];
        for (note, nonzero) in notes {
            let (mut written, mut expected) = ([0; VoteNote::BYTES], [0; VoteNote::BYTES]);
            note.write(&mut written);
            nonzero.iter().for_each(|&(at, byte)| expected[at] = byte);
            assert_eq!(written, expected);
            assert_eq!(VoteNote::read(&written), Some(note));
        }
        assert_eq!(VoteNote::read(&[7; VoteNote::BYTES]), None);
    }
}
