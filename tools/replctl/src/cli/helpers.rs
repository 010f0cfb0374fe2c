//! The hidden subcommands that `replctl` starts itself, or writes into a unit.
//!
//! They have a small parser of their own. The one for all verbs would use up a part of a probe's
//! time, and delay each unit's start in a failover.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use repl_failover as failover;

#[derive(Debug, PartialEq, Eq, Parser)]
#[command(name = "replctl")]
enum Helper {
    /// Copy one chunk of a device to stdout, for a probe or a shell agent
    ReadDevice {
        #[arg(allow_hyphen_values = true)]
        path: PathBuf,
        chunk: u64,
    },
    /// The subreaper of one start of the failover command, which auto-failover starts
    SuperviseCommand {
        #[arg(allow_hyphen_values = true)]
        program: OsString,
    },
    /// The silencer of the service, which auto-failover starts
    SilenceService,
    /// The condition for the start of a service's unit, which its drop-in runs
    GateUnit {
        unit: String,
        config: PathBuf,
        run_dir: PathBuf,
    },
    /// A step around the start or stop of FreeSWITCH, which its drop-in runs
    FreeswitchHook { hook: String, run_dir: PathBuf },
    /// The main process of the unit of a container or a Compose project
    RunContainer { unit: String },
}

/// The units and drop-ins of 0.7.0 name no subcommand, and pass its first argument in a variable.
/// They call this program during a rolling update, until `auto-failover` has been replaced and
/// systemd has loaded the new units.
const VARIABLES_OF_0_7_0: [(&str, &str); 3] = [
    ("REPLICATOR_GATE_UNIT", "gate-unit"),
    (failover::HOOK_VARIABLE_OF_0_7_0, failover::HOOK_VERB),
    ("REPLICATOR_CONTAINER_UNIT", "run-container"),
];

/// Returns `None` if the arguments are not for a helper. `variable` reads the environment.
fn parse(
    args: &[OsString],
    variable: impl Fn(&'static str) -> Option<OsString>,
) -> Option<Result<Helper, clap::Error>> {
    let mut args = args.to_vec();
    let former = |(name, verb): (_, &str)| Some([verb.into(), variable(name)?]);
    if let Some(words) = VARIABLES_OF_0_7_0.into_iter().find_map(former) {
        args.splice(1..1, words);
    }
    // A resource agent of 0.7.0 calls this program so, until a source install has replaced it too.
    if let Some(verb) = args.get_mut(1).filter(|verb| **verb == "--read-device") {
        *verb = "read-device".into();
    }
    Helper::has_subcommand(args.get(1)?.to_str()?).then(|| Helper::try_parse_from(args))
}

/// Runs the helper that the arguments name, if any, and returns its exit code.
pub(super) fn run(args: &[OsString]) -> Option<u8> {
    let helper = parse(args, std::env::var_os)?.unwrap_or_else(|error| error.exit());
    Some(match helper {
        Helper::ReadDevice { path, chunk } => repl_volume::attach::read_device(&path, chunk),
        Helper::SuperviseCommand { program } => failover::run_subreaper(&program),
        Helper::SilenceService => failover::run_silencer(),
        Helper::GateUnit {
            unit,
            config,
            run_dir,
        } => failover::run_gate(&unit, &config, &run_dir),
        Helper::FreeswitchHook { hook, run_dir } => failover::run_hook(&hook, &run_dir),
        Helper::RunContainer { unit } => repl_service::containers::unit::main(&unit),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str, (name, value): (&str, &str)) -> Option<Helper> {
        let args = Vec::from_iter(line.split(' ').map(OsString::from));
        parse(&args, |asked| (asked == name).then(|| value.into())).map(Result::unwrap)
    }

    #[test]
    fn a_unit_of_0_7_0_reaches_the_same_helper_as_a_new_one() {
        for (variable, old, new) in [
            (
                ("REPLICATOR_GATE_UNIT", "a.service"),
                "replctl /pbx.toml /run/pbx",
                "replctl gate-unit a.service /pbx.toml /run/pbx",
            ),
            (
                ("REPLICATOR_FREESWITCH_HOOK", "leave"),
                "replctl /run/pbx",
                "replctl freeswitch-hook leave /run/pbx",
            ),
            (
                ("REPLICATOR_CONTAINER_UNIT", "a.service"),
                "replctl",
                "replctl run-container a.service",
            ),
            (
                ("", ""),
                "replctl --read-device /dev/nbd0 0",
                "replctl read-device /dev/nbd0 0",
            ),
        ] {
            assert_eq!(parsed(old, variable), Some(parsed(new, ("", "")).unwrap()));
        }
    }

    #[test]
    fn no_verb_is_taken_for_a_helper() {
        for verb in crate::cli::command().get_subcommands() {
            let line = format!("replctl {}", verb.get_name());
            assert_eq!(parsed(&line, ("", "")), None, "{line}");
        }
        assert_eq!(parsed("replctl", ("", "")), None);
    }
}
