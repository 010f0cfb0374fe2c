//! The [`Cluster`]: the only place that sees both the model and the checkers.
//!
//! It runs the event loop, carries out the outputs of each core, and reports every event to the
//! checkers. Faults and scenarios act through its methods and have no access to the checkers.

mod cluster;
mod commands;
mod disk_io;
mod final_check;
mod forks;
mod inspect;
mod lifecycle;
mod links;
mod options;
mod owners;
mod points;
mod requests;
mod restarts;
mod resync;
mod tally;
mod turn;
mod undo;
mod writers;

pub(crate) use crate::model::clock::{MS, SECOND, US};
pub(crate) use crate::model::events::Event;
pub(crate) use crate::model::ids::node_id;
pub(crate) use crate::model::node::NodeEvent;
#[cfg(test)]
pub(crate) use crate::model::{client::Outcome, ids::name};
pub(crate) use cluster::Cluster;
pub(crate) use options::Options;
pub(crate) use tally::Tally;
