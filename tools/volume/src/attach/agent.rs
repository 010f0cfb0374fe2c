//! The devices of the resource agent `ocf:replicator:nbd`.
//!
//! When `repld` has ended, Pacemaker stops the file system before it promotes a node. That stop would
//! wait for the device for ever, and get the host fenced. So the unit of `repld` detaches these devices.

use std::path::Path;

use nbd_server::admin::client::as_it_runs;
use nbd_server::config::Node;
use nbd_server::unix;
use repl_base::Failure;
use repl_base::system::paths::real;

use super::absolute;
use super::detach::{DetachArgs, detach};
use super::state::{Mark, State};

/// The agent sets this variable to `probe` or `manage`. An older `replctl` would refuse an option.
const VARIABLE: &str = "REPLICATOR_AGENT";

/// Whether the agent has started this process.
pub fn is_caller() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Whether the agent manages the device that `detach` is about to remove.
pub fn manages(args: &DetachArgs) -> bool {
    absolute(&args.device).is_ok_and(|device| State::of(&device).has(Mark::Agent))
}

/// Marks the device if the agent starts or monitors it. The mark ends with the device's record.
pub(super) fn mark(state: &State) {
    if std::env::var_os(VARIABLE).is_some_and(|value| value == "manage") && !state.has(Mark::Agent)
    {
        // A failure must not restart the service. The next monitor tries again.
        let _ = state.set(Mark::Agent);
    }
}

/// Detaches the agent's devices of a `repld` that has ended, except during a restart in place.
/// Without a usable config, those are the devices whose server does not listen.
pub fn detach_all(node: Option<&Node>) -> Result<(), Failure> {
    let has_ended = |socket: &Path| match node {
        Some(node) => real(socket) == real(&as_it_runs(node).nbd_socket()),
        None => !unix::listens(socket),
    };
    let mut result = Ok(());
    for state in State::all().filter(|state| state.has(Mark::Agent)) {
        let record = state.recorded().unwrap_or_default();
        if record
            .lines()
            .nth(1)
            .is_some_and(|socket| has_ended(socket.as_ref()))
        {
            let device = state.device().to_owned();
            result = result.and(detach(&DetachArgs {
                device,
                force: true,
                timeout: 1,
            }));
        }
    }
    result
}
