//! The restart of `repld` in place: the process executes the installed program, and keeps its pid.
//!
//! A Primary first gets a reservation from the voters, so that no other node is promoted during
//! the pause. The new program promotes itself and then releases the reservation.
//!
//! | module | purpose |
//! |---|---|
//! | `client` | [`request`] asks `repld` for a restart, and waits for its end |
//! | `file` | `RUN_DIR/restart` tells other programs that a restart is in progress |

mod client;
mod file;

pub use client::{Options, RestartError, Restarted, request};
pub use file::{Restart, current};

/// The default length of a reservation, in milliseconds.
pub const RESERVATION_MS_DEFAULT: u32 = 30_000;
/// The longest reservation, in milliseconds.
pub const RESERVATION_MS_MAX: u32 = 120_000;
