//! `replctl auto-failover`: keeps one node Primary and runs a service there, without a cluster
//! manager.
//!
//! One instance runs beside `repld` on every data node. It is a separate process, so that it can
//! stop the service even if `repld` is killed or hangs. The crate [`supervisor`] makes all
//! decisions. This module only observes and acts, and [`driver`] is the loop that connects the two.
//! Everything that can block has a thread of its own, which can [`wake`] that loop.
//!
//! | job | modules |
//! |---|---|
//! | observe | [`news`], [`term`], [`peers`], [`sightings`], [`gateway`]; [`observe`] converts |
//! | run the service | [`managed`]: [`service`] for a `unit` or `command`, or else [`declared`] |
//! | silence the service, and keep its addresses | [`network`] |
//! | route a cloud's address | [`provider`] |
//! | clean up | [`devices`], [`leftovers`] |
//! | report | [`reporter`] |
//! | update in place | [`control`], [`replace`] |
//!
//! Only this workspace uses this crate. Nothing here is an interface.

mod command;
mod control;
mod declared;
mod devices;
mod driver;
pub mod gateway;
mod leftovers;
mod managed;
mod network;
mod news;
mod observe;
mod peers;
pub mod provider;
mod replace;
mod reporter;
mod service;
mod sightings;
mod subreaper;
mod term;
mod wake;

use std::sync::atomic::Ordering;
use std::thread::park_timeout;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::idle::IdleWait;
use repl_base::system::signals;
use repl_cluster::admin::client::as_it_runs;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_service::Clock;
use supervisor::Moment;

pub use control::Running;
pub use declared::{
    HOOK_VARIABLE_OF_0_7_0, HOOK_VERB, awaits_next_start, count_calls, is_set_up, missing_links,
    obstacles, probe_fault, run_gate, run_hook, update_drop_ins, watchers,
};
use driver::Driver;
pub use network::{announce, interfaces, run_silencer, source};
pub use subreaper::run_subreaper;

/// The interval of the main loop while it awaits a step that sends no event.
const TICK: Duration = Duration::from_millis(25);
/// The loop has real-time priority, so a wrong deadline must not make it spin.
const SLEEP_MIN: Duration = Duration::from_millis(1);

/// Begins a move from this node to the named one. With a wait, only after a count without calls.
pub type BeginMove = fn(&Config, &Node, &str, Option<IdleWait>) -> Result<(), Failure>;

/// Runs until SIGTERM or SIGINT arrives or the terminal is closed, then stops the service and
/// demotes the node. With an `offer`, only checks that this program could replace a running one.
pub fn run(
    config: &Config,
    node: &Node,
    offer: Option<&str>,
    begin_move: BeginMove,
) -> Result<(), Failure> {
    let Some(failover) = &config.failover else {
        return Err(Failure::Usage(format!(
            "{} has no [failover] table: add one on every node, with unit = \"pbx.target\" or \
             command = \"/usr/local/sbin/pbx\", or run replctl protect",
            config.file.display()
        )));
    };
    if node.role == NodeRole::Witness {
        return Err(Failure::Usage(format!(
            "{} is a witness and never becomes Primary: run auto-failover on the data nodes only",
            node.name
        )));
    }
    if let Some(offer) = offer {
        return replace::accept(offer, failover);
    }
    let ended = signals::termination_flag()
        .and_then(|flag| signals::unpark_at_termination().map(|()| flag))
        .map_err(|error| Failure::Failed(format!("cannot install signal handlers: {error}")))?;
    let _ = replace::termination_signals().thread_unblock();
    let node = as_it_runs(node);
    let mut driver = Driver::new(config, &node, failover, begin_move)?;
    while !driver.turn(ended.load(Ordering::Relaxed)) {
        park_timeout(driver.deadline().since(Moment::now()).max(SLEEP_MIN));
    }
    driver.finish()
}

#[cfg(test)]
mod tests;
