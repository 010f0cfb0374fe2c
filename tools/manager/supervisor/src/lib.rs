//! The decisions of `replctl auto-failover`, as a state machine without I/O, clock or randomness.
//! Only that program and the simulator use this crate.
//!
//! A driver passes an [`Observation`] to [`Supervisor::step`] at each change, and at
//! [`Supervisor::deadline`]. It then applies [`Supervisor::exposure`], carries out the returned
//! [`Action`]s in order, and publishes [`Supervisor::report`]. The rules A1 to A21 are in
//! `docs/internals/protocol.md`.
//!
//! | module | job |
//! |---|---|
//! | `machine` | the states and their transitions |
//! | `lease` | how long no other node can be promoted |
//! | `claims` | whether a service's data is still current |
//! | `candidacy` | when this node requests promotion |
//! | `choice`, `handover` | which host is better; a planned move |
//! | `networks` | which host reaches more networks, and when the service moves there |
//! | `retreat` | when a host that the phones do not reach hands the service over |
//! | `permission` | the operator's orders, and the pauses after failures |
//! | `health` | the smallest remedy for a failed check |
//! | `provider` | the calls for an address that a provider routes |
//! | `calls` | when the calls are counted |
//! | `track`, `outages` | the failures and outages that are reported |

#![forbid(unsafe_code)]

#[macro_use]
mod planted;

mod action;
mod calls;
mod candidacy;
mod choice;
mod claims;
mod handover;
mod health;
mod lease;
mod machine;
mod networks;
mod observation;
mod outages;
mod permission;
mod provider;
mod retreat;
#[cfg(test)]
mod testing;
mod time;
mod track;

pub use action::{Action, CallCount, Exposure, Impairment, Outage, Phase, Reason, Remedy, Report};
pub use machine::{Kind, Memory, Settings, Supervisor};
pub use networks::{Network, Networks};
pub use observation::{
    Check, Claim, Cleanup, End, Move, NodeView, Observation, ObservedService, Orders, Peer,
    PeerReport, Probe, Reach, Reservation, Run, Sighting, Sign, Silence, Switch, Unit, UnitState,
    WriteLease,
};
#[cfg(feature = "planted")]
pub use planted::{Bug, plant};
pub use provider::{Access, Call, Owner, Reply, Route};
pub use retreat::Standing;
pub use time::Moment;
