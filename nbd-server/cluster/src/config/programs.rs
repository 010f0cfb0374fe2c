//! The programs that a config names.

use std::path::Path;

use super::{Config, Service};

/// The key of the one program that `replctl auto-failover` runs. `repld` runs the others.
pub const FAILOVER_KEY: &str = "[failover] command";

/// Returns the programs that a config names, each with its key.
pub fn in_config(config: &Config) -> impl Iterator<Item = (&'static str, &Path)> {
    let service = config.failover.as_ref().and_then(|f| match &f.service {
        Service::Command(command) => Some(command),
        Service::Unit(_) => None,
    });
    let handler = config.fence_peer.as_ref().map(|fencing| &fencing.handler);
    let notify = config.notify.as_ref().map(|notify| &notify.command);
    let programs = [
        (FAILOVER_KEY, service),
        ("[fencing] handler", handler),
        ("[notify] command", notify),
    ];
    programs
        .into_iter()
        .filter_map(|(key, path)| Some((key, path?.as_path())))
}
