//! The messages and findings about the service, which `repld` relays.

pub mod containers;
pub mod files;
pub mod impairment;
pub mod inventory;
pub mod networks;
pub mod offer;
pub mod placement;
pub mod provider;
pub mod service;
