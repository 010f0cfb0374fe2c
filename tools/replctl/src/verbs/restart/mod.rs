//! `replctl restart`: replaces the running programs of this node by the installed ones, while the
//! service keeps running.
//!
//! Everything that can be checked is checked first, so that a refusal changes nothing. Then `repld`,
//! `auto-failover` and the holders of the devices each execute their new program in place.

mod checks;
mod peers;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use repl_base::Failure;
use repl_base::nodes::queries::has_current_disks;
use repl_base::ui::bar::Waiting;
use repl_cluster::admin::client::{as_it_runs, status_of};
use repl_cluster::admin::{AdminError, ExitCode, Membership, Role, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::restart::{self, Options, RestartError};
use repl_failover as failover;
use repl_volume::attach;

/// How long a restarted node may take to catch up with the Primary.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct RestartArgs {
    /// Seconds that the other nodes wait for this one; the service stops if repld needs longer
    #[arg(long, value_name = "SECS", default_value_t = restart::RESERVATION_MS_DEFAULT / 1000,
          value_parser = clap::value_parser!(u32).range(5..=i64::from(restart::RESERVATION_MS_MAX / 1000)))]
    reservation: u32,
    /// Replace only this program
    #[arg(long, value_name = "PROGRAM")]
    only: Option<Program>,
    /// Restart although that breaks a client or stops the service; a mounted file system that
    /// cannot reconnect loses its unwritten data
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Program {
    /// The daemon
    Repld,
    /// The process that keeps the service running
    AutoFailover,
    /// The holders of attached devices
    Attach,
}

pub(crate) fn run(config: &Config, node: &Node, args: &RestartArgs) -> Result<(), Failure> {
    let node = &as_it_runs(node);
    let wanted = |program| args.only.is_none_or(|only| only == program);
    let before = wanted(Program::Repld).then(|| status_of(node));
    let before = before.transpose()?;
    if let Some(status) = &before {
        checks::check_versions(status)?;
        if !args.force {
            checks::run(config, node, status)?;
        }
    }
    if wanted(Program::Attach) && !args.force {
        checks::check_holders(node)?;
    }
    let keeper = failover::Running::find(node).filter(|_| wanted(Program::AutoFailover));
    if let Some(keeper) = &keeper {
        keeper.check().map_err(|why| {
            let advice = restart_unit(config);
            refusal(
                ExitCode::Failed,
                &format!(
                    "auto-failover cannot be replaced in place: {why}. Correct that, or {advice}"
                ),
            )
        })?;
    } else if args.only == Some(Program::AutoFailover) {
        return Err(refusal(ExitCode::Failed, &no_keeper(config)));
    }

    if before.is_some() {
        restart_repld(node, args)?;
    }
    // The holders are replaced even if auto-failover was not.
    let replaced = keeper.map(|keeper| replace_keeper(&keeper));
    if wanted(Program::Attach) {
        for device in attach::replace_holders(&node.nbd_socket())? {
            eprintln!("replctl: the holder of {} was replaced", device.display());
        }
    }
    replaced.transpose()?;
    before.map_or(Ok(()), |before| await_rejoined(node, &before))
}

/// Waits until a node that was in contact with the Primary counts again, so that the next host can
/// be restarted as soon as this command has returned.
pub(crate) fn await_rejoined(node: &Node, before: &Status) -> Result<(), Failure> {
    let counts = |status: &Status| {
        status.primary.is_some()
            && status.membership == Some(Membership::Member)
            && (status.role == Role::Witness || has_current_disks(status))
    };
    let deadline = Instant::now() + REJOIN_TIMEOUT;
    while counts(before) && !counts(&status_of(node)?) {
        if Instant::now() >= deadline {
            bail!(
                "{} was restarted, but is not up to date with a Primary after {} s; do not \
                 restart another host until replctl status --all reports ok",
                node.name,
                REJOIN_TIMEOUT.as_secs()
            );
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}

fn restart_repld(node: &Node, args: &RestartArgs) -> Result<(), Failure> {
    let options = Options {
        reservation_ms: args.reservation * 1000,
        force: args.force,
    };
    let bar = Waiting::start("restart", options.reservation_ms.into());
    let result = restart::request(node, &options);
    drop(bar);
    let done = result.map_err(|error| match error {
        RestartError::Refused(error) | RestartError::Failed(error) => Failure::from(error),
        RestartError::Client(error) => error.into(),
    })?;
    let (version, pause) = (&done.version, Duration::from_millis(done.pause_ms));
    if done.is_primary {
        let seconds = pause.as_secs_f64();
        eprintln!("replctl: repld {version} is Primary again, after a pause of {seconds:.1} s");
    } else {
        eprintln!("replctl: repld {version} runs");
    }
    Ok(())
}

fn replace_keeper(keeper: &failover::Running) -> Result<(), Failure> {
    let version = keeper.replace().map_err(|why| {
        failed!(
            "auto-failover was not replaced: {why}. To try again, run replctl restart --only \
             auto-failover"
        )
    })?;
    eprintln!("replctl: auto-failover {version} runs");
    Ok(())
}

fn no_keeper(config: &Config) -> String {
    let advice = restart_unit(config);
    format!("auto-failover is not running here: {advice}")
}

/// The advice for an `auto-failover` that only systemd can restart.
fn restart_unit(config: &Config) -> String {
    let resource = &config.resource;
    format!(
        "move the service to another host if it runs here, then run systemctl restart \
         replicator-failover@{resource}"
    )
}

fn refusal(code: ExitCode, why: &str) -> Failure {
    AdminError::new(code, format!("nothing was restarted: {why}")).into()
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::DiskState;

    use super::*;

    #[test]
    fn only_a_node_that_counted_before_has_to_rejoin() {
        let site = repl_testing::Site::new("a");
        type Change = fn(&mut Status);
        let cases: [(Change, bool); 5] = [
            (|_| (), true),
            (|s| s.primary = None, false),
            (|s| s.membership = Some(Membership::Joining), false),
            (|s| repl_testing::add_volume(s, DiskState::Outdated), false),
            (
                |s| (s.role, s.volumes[0].disk_state) = (Role::Witness, DiskState::Diskless),
                true,
            ),
        ];
        for (change, is_awaited) in cases {
            let mut before = repl_testing::example_status();
            before.membership = Some(Membership::Member);
            change(&mut before);
            // No `repld` runs, so a wait fails at once.
            assert_eq!(
                await_rejoined(site.node(), &before).is_err(),
                is_awaited,
                "{before:?}"
            );
        }
    }
}
