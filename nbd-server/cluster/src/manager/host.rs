//! The accounts, units and settings of a service's servers.

pub mod account;
pub mod service_units;
pub mod settings;
pub mod units;
