//! Chooses the config for a command that only has to reach the running `repld`.
//!
//! A mistake in the file must not cut an operator or a cluster manager off from the daemon.

use std::path::Path;

use repl_cluster::admin::client::as_it_runs;
use repl_cluster::config::{Config, ConfigError};
use repl_cluster::node::running;

/// The config to use if the file now names another resource than the running daemon does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Renamed {
    /// Use the daemon: the command only reads, or is bound to the file rather than to the name.
    Follow,
    /// Use the file: the command may be meant for the other resource (P11).
    Refuse,
}

/// Returns the file's config if it leads to the daemon of `node`. Otherwise returns the daemon's
/// config, and a description of the file's fault.
pub fn choose(
    file: &Path,
    node: &str,
    renamed: Renamed,
) -> Result<(Config, Option<String>), ConfigError> {
    let loaded = Config::load(file).and_then(|config| {
        config.node(node)?;
        Ok(config)
    });
    let Some(running) = running::find(file, node) else {
        return Ok((loaded?, None));
    };
    let runs = running.config;
    let socket = |config: &Config| Some(as_it_runs(config.node(node).ok()?.1).admin_socket());
    let fault = match loaded {
        Err(error) => error.to_string(),
        Ok(config) if config.resource != runs.resource && renamed == Renamed::Follow => format!(
            "{} names resource {} now, and repld runs for {}",
            file.display(),
            config.resource,
            runs.resource
        ),
        Ok(config) if config.resource == runs.resource && socket(&config) != socket(&runs) => {
            format!("{} has another run_dir than repld", file.display())
        }
        Ok(config) => return Ok((config, None)),
    };
    Ok((runs, Some(fault)))
}

/// Like [`choose`], but prints the file's fault as a warning on stderr.
pub fn load(file: &Path, node: &str, renamed: Renamed) -> Result<Config, ConfigError> {
    let (config, fault) = choose(file, node, renamed)?;
    if let Some(fault) = fault {
        eprintln!(
            "warning: {fault}. repld still runs with its earlier config, but may not start again: \
             correct the file, then run replctl check"
        );
    }
    Ok(config)
}
