//! The marks that rewinds set. Every node gets them, so a new Primary can finish or abandon a
//! rewind without the host that began it.
//!
//! Each run sets one mark between its locks and its first write, and one before it unlocks.

use replicator::meta::bookmark::Bookmark;
use replicator::types::VolumeId;
use replicator::undo::point::Point;
use replicator::write_lease::LeaseNumber;

use super::state::{Goal, Phase, RewindState};

/// Whether a rewind had begun and not ended at `point`, as far as this node's marks show it.
pub fn is_mid_rewind(points: &[Point], point: &Point) -> bool {
    let earlier = points.iter().rev().skip_while(|p| p.record != point.record);
    for other in earlier {
        match other.bookmark.as_ref().and_then(RewindState::decode) {
            Some(state) if other == point => return state.volumes.iter().any(|v| v.is_partial),
            Some(state) => return state.phase != Phase::Ended,
            None if other.follows_gap => break,
            None => {}
        }
    }
    false
}

/// The state of a locked volume, as far as this node's marks show it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The run has set no mark, or this node lacks it.
    Unknown,
    /// The volume may be half rewound.
    Begun {
        /// The state that the last run was giving it.
        goal: Goal,
        /// The index of the point before the first write.
        start: Option<usize>,
    },
    /// Only the release of the lease is left.
    Over,
}

impl Progress {
    /// Returns the point before the rewind's first write, if the node has it.
    pub fn start(self, points: &[Point]) -> Option<&Point> {
        match self {
            Self::Begun { start, .. } => points.get(start?),
            Self::Unknown | Self::Over => None,
        }
    }

    /// Returns the point from which the node can finish a rewind that has begun.
    pub fn target(self, points: &[Point], volume: VolumeId) -> Option<&Point> {
        let point = match self {
            Self::Begun {
                goal: Goal::Record(seq),
                ..
            } => points.iter().rfind(|p| p.record.seq <= seq),
            _ => self.start(points),
        };
        point.filter(|point| point.sizes[usize::from(volume.0)] > 0)
    }
}

/// Returns the state of `volume`, which the rewind's lease `lease` locks.
pub fn progress(points: &[Point], volume: VolumeId, lease: LeaseNumber) -> Progress {
    let labels = Vec::from_iter(points.iter().map(|p| (p.bookmark, p.follows_gap)));
    follow(&labels, volume, lease)
}

/// `points` has each point's name, and whether a gap precedes it.
fn follow(points: &[(Option<Bookmark>, bool)], volume: VolumeId, lease: LeaseNumber) -> Progress {
    let entries = points.iter().enumerate().filter_map(|(at, (name, _))| {
        let state = RewindState::decode(name.as_ref()?)?;
        let found = state.volumes.iter().find(|v| v.id == volume)?;
        Some((state.run, at, state.phase, found.is_partial))
    });
    // A run that was replaced while it stalled may still set its mark.
    let mut entries = Vec::from_iter(entries);
    entries.sort_by_key(|(run, ..)| *run);
    let Some(&(run, last, phase, _)) = entries.last() else {
        return Progress::Unknown;
    };
    // A gap may hide the end of one rewind, days of work, and the start of another.
    let has_gap = |after: usize, until: usize| (after + 1..=until).any(|at| points[at].1);
    match phase {
        Phase::Ended if lease <= run => Progress::Over,
        Phase::Writing(goal) if lease <= run || !has_gap(last, points.len() - 1) => {
            let mut unended = entries
                .iter()
                .rev()
                .take_while(|entry| entry.2 != Phase::Ended);
            let first = unended.find(|(.., is_partial)| !is_partial);
            let start = first.map(|entry| entry.1).filter(|at| !has_gap(*at, last));
            Progress::Begun { goal, start }
        }
        _ => Progress::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::Seq;

    use super::*;

    #[test]
    fn a_lock_is_never_attributed_to_a_rewind_that_may_have_ended() {
        let first = "before rewind 7 to record 5 (volume slots 0)";
        let second = "before rewind 9 to record 5 (volume slots 0* 1)";
        let end = "after rewind 7 (volume slots 0)";
        let goal = Goal::Record(Seq(5));
        let begun = |start| Progress::Begun { goal, start };
        let cases: [(&[&str], u16, u32, Progress); 12] = [
            (&[first, "gap"], 0, 7, begun(Some(0))),
            (&[first], 1, 8, Progress::Unknown),
            (&[first], 0, 8, begun(Some(0))),
            (&[first, "gap"], 0, 8, Progress::Unknown),
            (&[first, end], 0, 7, Progress::Over),
            (&[first, end], 0, 8, Progress::Unknown),
            (&[first, second], 0, 8, begun(Some(0))),
            (&[first, second], 1, 9, begun(Some(1))),
            (&[first, "gap", second], 0, 8, begun(None)),
            (&[first, end, second], 0, 8, begun(None)),
            (&[first, second, end], 0, 8, begun(None)),
            (&[second], 0, 8, begun(None)),
        ];
        for (names, slot, lease, expected) in cases {
            let points = Vec::from_iter(names.iter().map(|n| (n.parse().ok(), *n == "gap")));
            let found = follow(&points, VolumeId(slot), LeaseNumber(lease));
            assert_eq!(found, expected, "{names:?} {slot} {lease}");
        }
    }
}
