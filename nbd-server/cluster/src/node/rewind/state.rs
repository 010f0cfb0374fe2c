//! The state of a rewind, and its encoding in the name of a mark.
//!
//! The names read as English, but they are a released format: nodes of all versions decode them.
//! `format.md` has the grammar, and no word of it may change.

use replicator::meta::bookmark::Bookmark;
use replicator::types::{Seq, VolumeId};
use replicator::write_lease::LeaseNumber;

/// The contents that a run gives its volumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// The image of this record.
    Record(Seq),
    /// The image before the unfinished rewind, which the run abandons.
    Start,
}

/// How far a run has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The run has its locks, and its writes follow.
    Writing(Goal),
    /// The run has nothing more to write.
    Ended,
}

/// A volume of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RewindVolume {
    /// The volume's slot.
    pub id: VolumeId,
    /// Whether an earlier run has left it half rewound.
    pub is_partial: bool,
}

/// The state of one run of `replctl rewind`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RewindState {
    /// The highest lease of the run. Every lease of a later run is higher.
    pub run: LeaseNumber,
    /// How far the run has come.
    pub phase: Phase,
    /// At least one volume.
    pub volumes: Vec<RewindVolume>,
}

impl RewindState {
    /// Returns the name of the mark that stores this state.
    pub fn encode(&self) -> Bookmark {
        assert!(!self.volumes.is_empty());
        let run = self.run.0;
        let head = match self.phase {
            Phase::Writing(Goal::Record(Seq(seq))) => {
                format!("before rewind {run} to record {seq}")
            }
            Phase::Writing(Goal::Start) => format!("before rewind {run} to its start"),
            Phase::Ended => format!("after rewind {run}"),
        };
        let slot = |v: &RewindVolume| format!("{}{}", v.id.0, if v.is_partial { "*" } else { "" });
        let slots = Vec::from_iter(self.volumes.iter().map(slot)).join(" ");
        format!("{head} (volume slots {slots})")
            .parse()
            .expect("all slots fit into a name")
    }

    /// Returns `None` if the name is that of an ordinary mark.
    pub fn decode(name: &Bookmark) -> Option<Self> {
        let (head, volumes) = name
            .as_str()
            .strip_suffix(')')?
            .split_once(" (volume slots ")?;
        let (run, phase) = match Vec::from_iter(head.split(' '))[..] {
            ["before", "rewind", run, "to", "record", seq] => {
                (run, Phase::Writing(Goal::Record(Seq(seq.parse().ok()?))))
            }
            ["before", "rewind", run, "to", "its", "start"] => (run, Phase::Writing(Goal::Start)),
            ["after", "rewind", run] => (run, Phase::Ended),
            _ => return None,
        };
        let volume = |word: &str| {
            Some(RewindVolume {
                id: VolumeId(word.trim_end_matches('*').parse().ok()?),
                is_partial: word.ends_with('*'),
            })
        };
        Some(Self {
            run: LeaseNumber(run.parse().ok()?),
            phase,
            volumes: volumes.split(' ').map(volume).collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::VOLUMES_MAX;

    use super::*;

    fn state(run: u32, phase: Phase, volumes: &[(u16, bool)]) -> RewindState {
        let volumes = volumes.iter().map(|&(slot, is_partial)| RewindVolume {
            id: VolumeId(slot),
            is_partial,
        });
        RewindState {
            run: LeaseNumber(run),
            phase,
            volumes: volumes.collect(),
        }
    }

    #[test]
    fn the_encoding_matches_the_released_bytes() {
        let [to_record, to_start] = [Goal::Record(Seq(95)), Goal::Start].map(Phase::Writing);
        for (state, name) in [
            (
                state(10, to_record, &[(0, true), (15, false)]),
                "before rewind 10 to record 95 (volume slots 0* 15)",
            ),
            (
                state(13, to_start, &[(2, true)]),
                "before rewind 13 to its start (volume slots 2*)",
            ),
            (
                state(13, Phase::Ended, &[(1, false), (0, false)]),
                "after rewind 13 (volume slots 1 0)",
            ),
        ] {
            assert_eq!(state.encode().as_str(), name);
            assert_eq!(RewindState::decode(&name.parse().unwrap()), Some(state));
        }
        for name in [
            "before rewind",
            "after rewind 1 (volume slots )",
            "After rewind 1 (volume slots 0)",
        ] {
            assert_eq!(RewindState::decode(&name.parse().unwrap()), None);
        }
    }

    #[test]
    fn the_longest_state_fits_into_a_name() {
        let volumes = Vec::from_iter((0..).map(|slot| (slot, true)).take(VOLUMES_MAX));
        let state = state(
            u32::MAX,
            Phase::Writing(Goal::Record(Seq(u64::MAX))),
            &volumes,
        );
        assert_eq!(RewindState::decode(&state.encode()), Some(state));
    }
}
