//! The faults that random runs inject. Each fault is a short script that acts on a `Cluster`.
//!
//! Faults that damage durable data silently (a corrupt journal, lost or stray writes, wipes and
//! rollbacks) hit only a minority of the members, chosen per run. No algorithm can keep data that a
//! majority has lost. `LogChecker` has the exact rule.

mod corruption;
mod disks;
mod last_host;
mod network;
mod operators;
mod owners;
mod processes;
mod restarts;
mod schedule;
mod table;
mod targets;
mod undo;
mod volumes;
mod witnesses;

pub(crate) use last_host::leave_primary_alone;
pub(crate) use network::garble_frames;
pub(crate) use schedule::inject;
pub(crate) use table::FAULTS;
pub(crate) use targets::choose_victims;
