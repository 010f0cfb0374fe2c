//! The back end of the resource agent `ocf:replicator:volume`, called once per action.
//!
//! Each call performs the action and exits with the OCF exit code. It prints the promotion score,
//! the reason for a failure and whether the node is fenced. The agent's shell script passes these
//! on to Pacemaker.
//!
//! The Pacemaker resource is the node's role in the replication, not the daemon. `repld` runs
//! independently, so that it keeps voting and replicating while the resource is stopped. The agent
//! therefore tracks whether the resource was started.
//!
//! During `replctl restart` a monitor reports the role from before the restart, and the actions
//! that change the role wait for its end.

mod call;
mod outcome;

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::nodes::queries::is_new_cluster;
use repl_base::system::host::host_name;
use repl_base::ui::output::print;
use repl_cluster::admin::client::as_it_runs;
use repl_cluster::config::{Config, Node};

use self::call::Call;
use self::outcome::{Code, Outcome, Score};

/// The OCF actions that the agent's shell script delegates to `replctl`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Action {
    Start,
    Stop,
    Monitor,
    Promote,
    Demote,
    Notify,
    ValidateAll,
    ReloadAgent,
    /// No OCF action: the background part of a probe.
    #[value(hide = true)]
    EndWait,
}

/// One action of the resource agent ocf:replicator:volume.
#[derive(Debug, Args)]
pub(crate) struct OcfArgs {
    /// The OCF action to run
    action: Action,
    /// How long it may take
    #[arg(long, value_name = "MS", default_value_t = 20_000)]
    timeout_ms: u64,
    /// The resource was started
    #[arg(long)]
    started: bool,
    /// The resource was promoted on this node
    #[arg(long)]
    promoted: bool,
    /// The resource was started before repld answered, and repld has not answered since
    #[arg(long)]
    starting: bool,
    /// The admin socket that was printed when the config could be read, for when it can not
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

/// Runs an action and returns the exit code.
pub(crate) fn run(config: &Path, node: Option<String>, args: &OcfArgs) -> u8 {
    // `validate-all` must read the config, so it never falls back to the remembered socket.
    let looks = args.started && args.action != Action::ValidateAll;
    let known = args.socket.clone().filter(|_| looks);
    let name = node.clone().map_or_else(host_name, Ok).ok();
    let name = name.filter(|_| args.action != Action::ValidateAll);
    let earlier = name.and_then(|name| earlier_config(config, &name));
    let (configured, mut fault) = match earlier {
        Some((node, fault)) => (Ok(node), Some(fault)),
        None => (configured(config, node), None),
    };
    let mut outcome = match (configured, known, args.action) {
        // An error in the config must not stop a running resource, or make it appear stopped.
        (Err((_, why)), Some(socket), action) => {
            fault = Some(why);
            Call::new(socket, args).act(action)
        }
        // Without a config the resource cannot be running on this node, so `stop` succeeds.
        (Err(_), None, Action::Stop) => Outcome::new(Code::Success, Score::None),
        (Err(_), None, Action::Notify) => Outcome::new(Code::Success, Score::Keep),
        (Err(_), None, Action::Monitor) if !args.started => {
            Outcome::new(Code::NotRunning, Score::None)
        }
        (Err((code, reason)), None, _) => Outcome::because(code, Score::Keep, reason),
        (Ok(node), _, action) => {
            // The socket path is printed so that later calls can use it if the config becomes
            // unreadable.
            let node = as_it_runs(&node);
            let socket = node.admin_socket();
            let mut call = Call::new(socket.clone(), args);
            call.node = Some(node.clone());
            call.config = in_use::choose(config, &node.name, Renamed::Follow)
                .ok()
                .map(|(config, _)| config);
            let mut outcome = call.act(action);
            // No node of a new disk is up to date. The promotion itself checks all nodes again (D3).
            if action == Action::Monitor
                && (outcome.code, outcome.score) == (Code::Success, Score::None)
                && !outcome.starting
                && call
                    .config
                    .is_some_and(|config| is_new_cluster(&config, &node))
            {
                outcome.score = Score::GOOD;
            }
            outcome.socket = Some(socket);
            outcome
        }
    };
    outcome.warn(fault.map(|fault| {
        format!("the config file cannot be used, so repld will not start again: {fault}")
    }));
    // If stdout cannot be written, the exit code still reports the result.
    print(&outcome.text()).ok();
    outcome.code as u8
}

/// If the config file no longer leads to the running `repld`, returns the node from the config that
/// `repld` is using, and the problem with the file.
fn earlier_config(path: &Path, name: &str) -> Option<(Node, String)> {
    let (config, fault) = in_use::choose(path, name, Renamed::Follow).ok()?;
    Some((config.node(name).ok()?.1.clone(), fault?))
}

/// Loads the config and returns the selected node, or the exit code and reason for the failure.
fn configured(path: &Path, node: Option<String>) -> Result<Node, (Code, String)> {
    if !path.exists() {
        let text = format!("there is no config file {} on this node", path.display());
        return Err((Code::NotInstalled, text));
    }
    let wrong = |error: Failure| (Code::Arguments, error.line());
    let config = Config::load(path).map_err(|error| wrong(error.into()))?;
    let name = node.map_or_else(host_name, Ok).map_err(wrong)?;
    let node = config.node(&name).map_err(|error| wrong(error.into()))?.1;
    Ok(node.clone())
}

#[cfg(test)]
mod tests;
