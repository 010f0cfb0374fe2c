//! Checks write leases: one host writes a volume, a former owner never writes again, and a lease
//! lasts until something ends it.
//!
//! The checks use the calls that a driver makes, their results, the records in journals and frames,
//! and superblocks. They never use the core's own view of the leases.

mod checker;
mod claims;
mod records;
mod writes;

pub(crate) use checker::WriteLeaseChecker;
pub(crate) use records::check_superblock;
