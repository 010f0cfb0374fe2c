//! The parts of the control thread that serve only the manager of phone systems.

pub(super) mod outages;
pub(super) mod service;
