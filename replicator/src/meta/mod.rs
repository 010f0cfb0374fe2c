//! A node's durable state besides its log: identity, promises, membership and floors.

pub mod bookmark;
pub mod cautions;
pub mod config;
pub mod fences;
pub mod label;
pub mod reservation;
pub mod superblock;
pub mod volumes;
pub mod write_leases;
