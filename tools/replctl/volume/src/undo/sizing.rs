//! Chooses the size of an undo file.

use repl_cluster::config::VOLUME_BYTES_MAX;
use repl_cluster::config::limits::UNDO_BYTES_MIN;
use replicator::undo::geometry::survivable_bytes;

/// Returns the step in which sizes near `bytes` are proposed.
fn unit(bytes: u64) -> u64 {
    if bytes < 1 << 30 {
        UNDO_BYTES_MIN
    } else {
        1 << 30
    }
}

/// Returns a round size with which a point survives the overwriting of `data_bytes`.
pub fn size_to_survive(data_bytes: u64) -> u64 {
    let sizes = std::iter::successors(Some(UNDO_BYTES_MIN), |bytes| Some(bytes + unit(*bytes)));
    let mut sizes = sizes.take_while(|bytes| *bytes < VOLUME_BYTES_MAX);
    sizes
        .find(|bytes| survivable_bytes(*bytes) >= data_bytes)
        .unwrap_or(VOLUME_BYTES_MAX)
}

/// Like [`size_to_survive`], but at most `room_bytes`. Returns `None` if no file fits.
pub fn size_within(data_bytes: u64, room_bytes: u64) -> Option<u64> {
    let bytes = size_to_survive(data_bytes).min(room_bytes - room_bytes % unit(room_bytes));
    (bytes >= UNDO_BYTES_MIN).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_is_round_and_fits_the_room() {
        let rooms = [u64::MAX, (5 << 30) + 7, 100 << 20, 15 << 20];
        assert_eq!(
            rooms.map(|room| size_within(32 << 30, room)),
            [Some(40 << 30), Some(5 << 30), Some(96 << 20), None]
        );
    }
}
