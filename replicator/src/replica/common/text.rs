//! Message parts that several mechanisms use.

use std::fmt::{Display, Write as _};

use crate::io::AdminError;
use crate::view::Sentence;

/// Joins items with a separator, without allocating. A result that is too long is truncated.
pub(crate) fn joined(items: impl Iterator<Item: Display>, separator: &str) -> Sentence {
    let mut all = Sentence::default();
    for item in items {
        let separator = if all.is_empty() { "" } else { separator };
        if write!(all, "{separator}{item}").is_err() {
            break;
        }
    }
    all
}

/// The refusal of a command that has to wait for a merge which has run out of space.
pub(crate) fn merge_lacks_room() -> AdminError {
    let text = "this node has no space for the stores of a resync: see the repld log";
    AdminError::Failed(text.into())
}
