//! The undo file, which keeps the old contents of overwritten blocks (U1 to U9, U11).
//!
//! This module has the format and the code that reads it. `disk/undo` writes the file.
//!
//! | file | contents |
//! |---|---|
//! | `geometry` | where the header, the tables and the rings are |
//! | `header`, `point`, `chunk` | the structures in the file |
//! | `files` | the reads that a driver provides |
//! | `contents` | reads the header and the tables |
//! | `catalogue` | the points that a node offers, and the choice of one by time |
//! | `image` | reads a volume as it was at a point |
//! | `driver` | the settings, operations and status that the core exchanges with its driver |

pub mod catalogue;
pub mod chunk;
pub mod contents;
pub mod driver;
pub mod files;
pub mod geometry;
pub(crate) mod header;
pub mod image;
pub mod point;
#[cfg(test)]
mod tests;
