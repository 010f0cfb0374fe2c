//! The restart of `repld` in place: the process executes the installed program, and keeps its pid.
//!
//! A Primary first gets a reservation from the voters, so that no other node is promoted during
//! the pause. The new program promotes itself and then releases the reservation.
//!
//! | module | purpose |
//! |---|---|
//! | `client` | [`request`] asks `repld` for a restart, and waits for its end |
//! | `file` | `RUN_DIR/restart` tells other programs that a restart is in progress |
//! | `standby` | tests the new program and secures its memory, before the old one stops |
//! | `process` | executes the new program |
//!
//! The order of the steps is in `control/restart.rs`.

mod client;
mod file;
mod process;
mod standby;

pub use crate::admin::protocol::Restarted;
pub use client::{Options, RestartError, request};
pub use file::{Restart, current};
pub use file::{remove, unfinished};
pub use process::{Handover, Process};
pub use replicator::reservation::{RESERVATION_MS_DEFAULT, RESERVATION_MS_MAX};
pub use standby::Readiness;
pub use standby::{STANDBY_FLAG, Standby, stand_by};
