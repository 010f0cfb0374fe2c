//! The write-order journal: a ring of batches.
//!
//! [`batch`] defines the format, [`log`] is the in-memory index of the ring, and [`scan`] reads the
//! ring at startup.

pub mod batch;
pub mod log;
pub(crate) mod ring;
pub mod scan;
mod walk;

#[cfg(test)]
pub(crate) mod testing;
