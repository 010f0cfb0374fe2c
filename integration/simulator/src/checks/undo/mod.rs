//! Checks the points of the undo files (P12). All points are read with the production code.

mod images;
mod points;

pub(crate) use images::{Reader, check_format, unerased_block};
pub(crate) use points::Points;
