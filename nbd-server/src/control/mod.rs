//! The control thread, which does the work that happens once per connection or command.
//!
//! It owns the listening sockets and answers operators. It runs the handshakes of NBD clients and
//! peers, and then passes their sockets to the data thread through the channel. Status comes
//! from the data thread's snapshot, so it is available even while that thread or a disk hangs.
//!
//! `daemon` is the only module that sees all *parts*. Each part owns its state, and imports no
//! other part. What it needs from one arrives as a value, a closure or a small trait. So a unit
//! test can drive it on the bench in `testing`, without a daemon.
//!
//! | part | job |
//! |---|---|
//! | `sockets` | accepts connections, and restores deleted socket files |
//! | `admin` | admin connections and their access rules |
//! | `clients` | NBD negotiation, write leases and claims |
//! | `peers` | peer handshakes and queries |
//! | `commands` | turns requests into commands for the core |
//! | `adjust` | reloads the config |
//! | `holds` | matches `resume-io` with `suspend-io` |
//! | `restart` | the restart in place |
//! | `last_term` | resumes the role after a crash or a stop |
//! | `scrub` | scheduled verifications |
//! | `backups` | the results of backups |
//! | `fencing` | the fence-peer handler |
//! | `selffence` | disconnects clients and starves the watchdog without a lease |
//! | `manager` | only for a service: relays its state and planned moves, and records each outage once |
//! | `pacemaker_outages` | measures the outages of a service that Pacemaker runs |
//! | `observers` | the facts of this host |
//! | `cluster` | the peers' reports and facts, and the verdict on all nodes |
//! | `status` | builds the status |
//! | `activity`, `space` | I/O counters and slow writes; the use of mounted volumes |
//! | `points` | lists the undo points |
//! | `store_changes` | starts the unit that hides the stores from udev |
//! | `checks` | the periodic checks of the host |
//! | `monitor` | the check for Nagios, on a socket of its own |
//! | `metrics`, `notify`, `events` | metrics, alerts and the event history |
//!
//! All parts may use `common`, [`runtime`] and [`packets`]. `common` has the `Context` with the
//! config and the data thread, the findings, and the trust in TLS connections.

mod activity;
mod adjust;
mod admin;
mod backups;
mod checks;
mod clients;
mod cluster;
mod commands;
mod common;
pub(crate) mod daemon;
mod events;
mod fencing;
mod holds;
mod last_term;
mod manager;
mod metrics;
mod monitor;
mod notify;
mod observers;
mod pacemaker_outages;
pub mod packets;
mod peers;
mod points;
mod restart;
pub mod runtime;
mod scrub;
mod selffence;
mod sockets;
mod space;
mod status;
mod store_changes;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use self::common::limits::{
    ADMIN_CONNECTIONS_MAX, NBD_CONNECTIONS_MAX, NBD_NEGOTIATING_MAX, REMOTE_CONNECTIONS_MAX,
};
pub use self::daemon::{ControlError, serve};
