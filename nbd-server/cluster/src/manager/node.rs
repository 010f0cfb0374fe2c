//! The service's state and software on this host.

pub mod protection;
pub mod service_run;
pub mod software;
