//! Checks the points of the undo files (P12). All points are read with the production code.

mod images;
mod points;

pub(crate) use images::{Reader, unerased_block};
pub(crate) use points::Points;
