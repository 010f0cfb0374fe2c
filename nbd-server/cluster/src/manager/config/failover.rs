//! The optional `[failover]` table: the service that runs on the Primary when there is no cluster
//! manager.

use std::path::PathBuf;
use std::time::Duration;

use crate::config::limits::{START_DELAY, STOP_TIMEOUT};
use crate::config::table::{Result, Table};
use crate::config::{Refusal, keys};

/// The defaults with `unit`, whose processes can only be ended through systemd. The old host's units
/// get errors from the disk and are killed after the first time, and have ended after the second.
pub(crate) const UNIT_DISCONNECT_MS: u32 = 500;
const UNIT_START_DELAY: Duration = Duration::from_millis(1500);

/// The settings of `[failover]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failover {
    /// The service that runs on the Primary. With `[service]`, this names the unit of
    /// `replctl auto-failover`, which then runs the service itself.
    pub service: Service,
    /// The time that a new Primary waits before it starts the service. The service on the old
    /// Primary has this long to stop after its lease has expired.
    pub start_delay: Duration,
    /// The time limit for stopping the service while the lease is still valid.
    pub stop_timeout: Duration,
}

/// The service that `replctl auto-failover` starts and stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Service {
    /// A program that runs in the foreground until it is stopped.
    Command(PathBuf),
    /// A systemd unit.
    Unit(String),
}

pub(crate) fn failover(root: &Table<'_>) -> Result<Option<Failover>> {
    let Some(table) = root.section("failover", "a table [failover]")? else {
        return Ok(None);
    };
    table.reject_unknown_keys(&keys::FAILOVER)?;
    let command = table.opt_text("command", "command = \"/usr/local/sbin/pbx\"")?;
    let unit = table.opt_text("unit", "unit = \"pbx.target\"")?;
    let service = match (command, unit) {
        (Some(command), None) => Service::Command(table.path("command", &command)?),
        (None, Some(unit)) if is_unit(unit.value) => Service::Unit(unit.value.to_owned()),
        (None, Some(unit)) => {
            let known = "the name of a unit, for example \"pbx.target\"";
            return table.unknown("unit", &unit, known);
        }
        (Some(_), Some(unit)) => return table.refuse(&unit.span, Refusal::TwoServices),
        (None, None) => {
            return table.missing(
                "unit",
                "unit = \"pbx.target\", or command = \"/usr/local/sbin/pbx\"",
            );
        }
    };
    let mut failover = with_times(&table, service)?;
    if matches!(failover.service, Service::Unit(_)) && table.get("start_delay_ms").is_none() {
        failover.start_delay = UNIT_START_DELAY;
    }
    Ok(Some(failover))
}

/// Returns the settings that `[service]` implies. A `[failover]` table may still set the times.
pub(crate) fn implied(root: &Table<'_>, resource: &str) -> Result<Failover> {
    let service = Service::Unit(format!("replicator-failover@{resource}.service"));
    let Some(table) = root.section("failover", "a table [failover]")? else {
        return Ok(Failover {
            service,
            start_delay: Duration::from_millis(START_DELAY.default.into()),
            stop_timeout: Duration::from_millis(STOP_TIMEOUT.default.into()),
        });
    };
    table.reject_unknown_keys(&keys::FAILOVER)?;
    for key in ["unit", "command"] {
        if let Some(value) = table.get(key) {
            let text =
                format!("{key}: [service] also defines the service; keep only one of the two");
            return table.refuse(&value.span(), Refusal::Service(text));
        }
    }
    with_times(&table, service)
}

fn with_times(table: &Table<'_>, service: Service) -> Result<Failover> {
    // Stored configs have this key, which has no effect.
    table.opt_bool("early", "early = false")?;
    Ok(Failover {
        service,
        start_delay: table.milliseconds("start_delay_ms", "start_delay_ms = 0", &START_DELAY)?,
        stop_timeout: table.milliseconds(
            "stop_timeout_ms",
            "stop_timeout_ms = 60000",
            &STOP_TIMEOUT,
        )?,
    })
}

/// Whether `name` is a valid systemd unit name with a suffix. A name that would look like a
/// command-line option is rejected.
pub(crate) fn is_unit(name: &str) -> bool {
    let known = |b: u8| b.is_ascii_alphanumeric() || b":-_.\\@".contains(&b);
    name.bytes().all(known)
        && !name.starts_with(['-', '.'])
        && name.contains('.')
        && name.len() < 256
}
