//! The tables `[service]` and `[failover]`.

pub(crate) mod failover;
pub mod provider;
pub mod service;
