//! The devices of the resource agent `ocf:replicator:nbd`.
//!
//! When `repld` has ended, Pacemaker stops the file system before it promotes a node. That stop would
//! wait for the device for ever, and get the host fenced. So the unit of `repld` detaches these devices.

use std::path::Path;

use repl_base::Failure;
use repl_base::system::paths::real;
use repl_cluster::admin::client::as_it_runs;
use repl_cluster::config::Node;
use repl_cluster::host::unix;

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
        if (state.volume_and_socket()).is_some_and(|(_, socket)| has_ended(&socket)) {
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

#[cfg(test)]
mod tests {
    use std::process::Command;

    use repl_cluster::node::attached::ROOT;
    use tempfile::TempDir;

    use super::*;

    /// Runs the `ExecStopPost=` line of `repld`'s unit on the records in `dir`, and returns the
    /// programs that it starts.
    fn programs_after(service_result: &str, dir: &TempDir) -> Vec<String> {
        let unit =
            include_str!("../../../../packaging/systemd/repld@.service").replace("\\\n", " ");
        let line = unit
            .lines()
            .find_map(|line| line.strip_prefix("ExecStopPost=+-"))
            .unwrap()
            .replace("$$", "$")
            .replace(ROOT, ".")
            .replace("/usr/sbin/replctl", "echo replctl")
            .replace("sleep", "echo sleep");
        let output = Command::new("sh")
            .args(["-c", &line])
            .current_dir(dir)
            .env("SERVICE_RESULT", service_result)
            .output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        let programs = text.lines().filter_map(|line| line.split(' ').next());
        programs.map(str::to_owned).collect()
    }

    #[test]
    fn only_an_error_exit_or_a_device_of_the_agent_delays_the_next_repld() {
        let dir = tempfile::tempdir().unwrap();
        State::in_dir(&dir, "nbd0").set(Mark::Held).unwrap();
        for result in ["signal", "core-dump", "success"] {
            assert!(programs_after(result, &dir).is_empty(), "{result}");
        }
        assert_eq!(programs_after("exit-code", &dir), ["sleep"]);

        for device in ["nbd1", "nbd2"] {
            State::in_dir(&dir, device).set(Mark::Agent).unwrap();
        }
        assert_eq!(programs_after("signal", &dir), ["replctl"]);
        assert_eq!(programs_after("exit-code", &dir), ["replctl", "sleep"]);
    }
}
