//! Commands that change hosts, and can be interrupted anywhere.
//!
//! ```text
//! observe ──► facts ──► plan(facts, request), no I/O ──► steps and risks ──► confirm ──► apply
//! ```
//!
//! A command is a [`Procedure`]. The executor, [`run`], shows its [`Plan`], asks, applies the steps,
//! and takes the way back after a failure or a signal. After a kill or a power cut, the [`Rescue`]
//! takes the same way back.

mod executor;
mod lock;
mod plan;
mod process;
mod rescue;
pub mod rollback;

pub use executor::{Consent, Procedure, Runtime, go_back, run};
pub use lock::Lock;
pub use plan::{Plan, Step, refused, unchanged};
pub use process::{Confirm, Process, check_interrupt};
pub use rescue::Rescue;
