//! The verdict's rules for the service.

pub(crate) mod containers;
pub(crate) mod footprint;
pub(crate) mod interruption;
pub(crate) mod local;
pub(crate) mod moving;
pub(crate) mod offer;
pub(crate) mod orders;
pub(crate) mod routing;
pub mod servers;
pub(crate) mod versions;
