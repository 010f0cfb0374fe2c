//! A node's durable state besides its log: identity, promises, membership and floors.

pub(crate) mod bookmark;
pub(crate) mod cautions;
pub mod config;
pub mod fences;
pub mod label;
pub mod reservation;
pub mod superblock;
pub mod volumes;
pub mod write_leases;
