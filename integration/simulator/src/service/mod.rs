//! Runs the production supervisor beside each data node's core.
//!
//! - `host`: the model of everything that `replctl auto-failover` observes and controls.
//! - `cloud`: the model of a provider that routes an address.
//! - `checks`: the rules A1 to A17, judged from the model and the cores.
//! - `site`: the `Site`, which drives the hosts and reports each action to the checkers.
//! - `faults` and `runs`: the scripts that act on a `Site`.

mod checks;
mod cloud;
mod faults;
mod host;
mod moves;
#[cfg(feature = "planted")]
pub(crate) mod planted;
mod runs;
mod setup;
mod site;
#[cfg(test)]
mod tests;

pub(crate) use runs::run;
