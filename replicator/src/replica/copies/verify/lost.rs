//! Finds and lists the *lost* blocks of a verification: those that are bad on every node.

use crate::types::*;
use crate::view::{LOST_RUNS_MAX, LostRun};
use crate::wire::frame::Checked;

/// Returns those of this node's unrepaired blocks that are bad in every answer about their page.
/// `own` is in ascending order, and the page starts at block `first`.
pub(super) fn on_page<'a>(
    own: &[u64],
    first: u64,
    answers: impl Iterator<Item = &'a Checked>,
) -> Vec<u64> {
    let mut lost = own.to_vec();
    for answer in answers {
        let named = || answer.named.iter().map(|index| first + u64::from(*index));
        // An answer names only its first bad blocks. If this node shares all of those, and has no
        // more, the damage counts as the same.
        let is_same = usize::from(answer.bad) > answer.named.len()
            && usize::from(answer.left) >= own.len()
            && named().all(|block| own.contains(&block));
        lost.retain(|block| answer.left > 0 && (is_same || named().any(|b| b == *block)));
        lost.truncate(answer.left.into());
    }
    lost
}

/// Adds a block to a list of runs, unless that is full.
pub(super) fn add(runs: &mut Vec<LostRun>, volume: VolumeId, block: u64) {
    let is_full = runs.len() == LOST_RUNS_MAX;
    match runs.last_mut() {
        Some(last) if (last.volume, last.block + last.blocks) == (volume, block) => {
            last.blocks += 1;
        }
        _ if is_full => {}
        _ => runs.push(LostRun {
            volume,
            block,
            blocks: 1,
        }),
    }
}
