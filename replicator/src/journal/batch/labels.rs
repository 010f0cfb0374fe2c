//! Reads the labels that a batch gives to a point.

use super::{Descriptor, Header, TIME_AT};
use crate::layout::{Field as _, Place as _};
use crate::meta::bookmark::{Bookmark, UnixMs};
use crate::types::BLOCK_BYTES;

/// Returns the Primary's time of day in a batch's header. Versions without undo write none.
#[must_use]
pub fn time_of(batch: &[u8]) -> Option<UnixMs> {
    TIME_AT.get(batch).filter(|time| *time != UnixMs(0))
}

/// Returns the name in a verified batch, if the batch holds a bookmark record.
#[must_use]
pub fn bookmark_of(batch: &[u8]) -> Option<Bookmark> {
    Header::BYTES.get(batch).filter(Descriptor::is_bookmark)?;
    BLOCK_BYTES.get(batch)?
}
