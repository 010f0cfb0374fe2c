//! How a cluster enrols with `repl-witness`. The tools and that program both use this.

pub mod enrolment;
pub mod request;
pub mod roster;
pub mod trust;
