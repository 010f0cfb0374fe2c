//! Starts and stops this host's `repld`.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_base::Failure;
use repl_base::nodes::on_disk::is_running;
use repl_base::nodes::send::send;
use repl_base::system::programs::{ANSWER, output, within};
use repl_base::system::systemd::{self, unit_is};
use repl_cluster::admin::Role;
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::protocol::Request;
use repl_cluster::host::child;

use super::migration::Migration;
use super::service;

/// The time-out of a promotion.
const TIMEOUT_MS: u64 = 30_000;
/// How long `repld` may take to answer after its start, or to end.
const LIMIT: Duration = Duration::from_secs(90);

/// Returns the `repld` beside this program, or else the one in `PATH`.
fn program() -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name("repld"));
    let beside = beside.ok().filter(|path| path.exists());
    beside.unwrap_or_else(|| "repld".into())
}

/// Checks that `repld` can be started and stopped here.
pub(super) fn check(migration: &Migration<'_>) -> Result<(), Failure> {
    output(Command::new(program()).arg("--version"), ANSWER)?;
    let Some(unit) = systemd::repld_unit(migration.config) else {
        return Ok(());
    };
    let failover = unit.replace("repld@", "replicator-failover@");
    if systemd::may_be_active(&failover) || unit_is("is-enabled", &failover)? {
        bail!(
            "{failover} would start the service in the middle of this: run `systemctl disable \
             --now {failover}`"
        );
    }
    service::check_unit(&unit)
}

/// Starts `repld`: by its unit, now and at every boot, or else as a plain process.
pub(super) fn start(migration: &Migration<'_>) -> Result<(), Failure> {
    let Migration { config, node, .. } = migration;
    if let Some(unit) = systemd::repld_unit(config) {
        systemd::enable_repld(node, &unit)?;
    } else if !is_running(&node.data_dir) {
        let log = node.data_dir.join("repld.log");
        let spawn = || {
            let log = File::options().append(true).create(true).open(&log)?;
            let mut repld = Command::new("setsid");
            repld.arg("--fork").arg(program());
            repld.arg("--config").arg(&config.file);
            repld.args(["--node", &node.name]).stdin(Stdio::null());
            let mut setsid = repld.stdout(log.try_clone()?).stderr(log).spawn()?;
            match child::finish(&mut setsid, LIMIT, || false)? {
                status if status.success() => Ok(()),
                status => Err(std::io::Error::other(format!("setsid ended with {status}"))),
            }
        };
        spawn().map_err(|error| failed!("cannot start repld: {error}"))?;
        eprintln!(
            "replctl: warning: the config is outside /etc/replicator, so nothing starts repld at \
             boot; its log is {}",
            log.display()
        );
    }
    within(LIMIT, || Ok(status_of(node)?)).map(drop)
}

pub(super) fn promote(migration: &Migration<'_>) -> Result<(), Failure> {
    let (timeout_ms, force) = (TIMEOUT_MS, false);
    if status_of(migration.node)?.role != Role::Primary {
        send(migration.node, &Request::Promote { timeout_ms, force })?;
    }
    Ok(())
}

/// Starts the node that has adopted the disks, and makes it Primary.
pub(super) fn serve(migration: &mut Migration<'_>) -> Result<(), Failure> {
    // After a reboot, DRBD may be up without its disks.
    migration.stop_drbd()?;
    start(migration)?;
    promote(migration)
}

/// Stops `repld`, and keeps it from starting at boot.
pub(super) fn stop(migration: &Migration<'_>) -> Result<(), Failure> {
    if let Some(unit) = systemd::repld_unit(migration.config) {
        systemd::order(&["disable", "--now"], &[unit])?;
    }
    if let Ok(client) = Client::connect_to(migration.node)
        && let Ok(pid @ 1..) = client.process()
    {
        // A failure shows in the wait below.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    within(LIMIT, || match is_running(&migration.node.data_dir) {
        true => Err(failed!("repld does not stop: see its log")),
        false => Ok(()),
    })
}
