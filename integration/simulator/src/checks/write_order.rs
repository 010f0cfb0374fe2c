//! Checks that admission keeps the order of writes to the same block (P2). Writes to different
//! volumes may change places while they are unanswered. The oracle covers answered writes.

use crate::model::client::Request;

/// Checks that a write which is answered now has overtaken none of the `open` writes to its blocks.
pub(crate) fn check_answer<'a>(write: &Request, open: impl Iterator<Item = &'a Request>) {
    let blocks = write.blocks();
    for other in open.filter(|other| (other.node, other.volume) == (write.node, write.volume)) {
        let overlaps = other.blocks().start < blocks.end && blocks.start < other.blocks().end;
        assert!(
            !overlaps || other.arrival.is_none() || other.arrival > write.arrival,
            "P2: node {} answers write {} before write {}, which came first and shares a block",
            write.node,
            write.stamp,
            other.stamp
        );
    }
}
