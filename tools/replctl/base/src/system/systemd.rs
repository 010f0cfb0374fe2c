//! The calls of `systemctl`, and the names of this product's units.

pub mod bus;
mod properties;

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use repl_cluster::config::{Config, DEFAULT_FILE, Node};
use repl_cluster::host::runner::Runner;
use repl_cluster::host::shell;
use repl_cluster::host::unit_properties;
pub use repl_cluster::host::unit_properties::{Properties, Property};

use super::programs::{self, ANSWER, CHANGE, UNLIMITED};
use super::step::{self, Cancel};
use crate::Failure;

pub const SYSTEMCTL: &str = "systemctl";
pub const UNITS_DIR: &str = "/etc/systemd/system";

/// Returns `word` as one argument of a command in a unit file.
pub fn quoted(word: &str) -> String {
    let escapes = [
        ("\\", "\\\\"),
        ("\"", "\\\""),
        ("\n", "\\n"),
        ("%", "%%"),
        ("$", "$$"),
    ];
    let escape = |text: String, (plain, escaped)| text.replace::<&str>(plain, escaped);
    format!("\"{}\"", escapes.into_iter().fold(word.to_owned(), escape))
}

/// Returns the command `systemctl WORDS... UNITS...`.
pub fn command(words: &[&str], units: &[impl AsRef<OsStr>]) -> Command {
    let mut command = Command::new(SYSTEMCTL);
    command.args(words).args(units);
    command
}

/// Returns the output of a verb that changes nothing.
pub fn ask(words: &[&str], unit: &str) -> Result<String, Failure> {
    programs::output(&mut command(words, &[unit]), ANSWER)
}

/// Whether `systemctl QUESTION UNIT` succeeds, as for `is-enabled`. False on a host without systemd.
/// Fails if systemd does not answer.
pub fn unit_is(question: &str, unit: &str) -> Result<bool, Failure> {
    let asked = programs::finish(&mut command(&[question, "--quiet"], &[unit]), ANSWER);
    match asked.map(|output| output.status.code()) {
        Ok(Some(0)) => Ok(true),
        // The unit is inactive, or does not exist.
        Ok(Some(3 | 4)) => Ok(false),
        _ if !is_present() => Ok(false),
        // A disabled unit has the same code as a systemd that cannot be reached.
        Ok(Some(_)) => value(Property::ActiveState, unit).map(|_| false),
        Ok(None) => bail!("systemctl {question} {unit} was killed"),
        Err(error) => bail!("systemctl {question} {unit}: {error}"),
    }
}

/// Whether a unit is active, or systemd does not answer.
pub fn may_be_active(unit: &str) -> bool {
    unit_is("is-active", unit).unwrap_or(true)
}

/// Runs a verb such as `start`. If it waits for a job, only the units' own time-outs limit it: a
/// database may need long.
pub fn order(words: &[&str], units: &[impl AsRef<OsStr>]) -> Result<(), Failure> {
    let has_job = !matches!(words, ["enable" | "disable" | "reset-failed"]);
    let limit = if has_job { UNLIMITED } else { CHANGE };
    programs::make_change(&mut command(words, units), limit)
}

/// Runs a verb as a [`step`] of the supervisor. Without a unit some verbs would act on all units,
/// so then it does nothing.
pub fn run(
    words: &[&str],
    units: &[impl AsRef<OsStr>],
    limit: Duration,
    cancel: Cancel<'_>,
) -> Result<String, String> {
    if units.is_empty() {
        return Ok(String::new());
    }
    step::run(&mut command(words, units), limit, cancel).result()
}

/// Returns the properties of each unit, or of the units that match a pattern. Starts `systemctl`
/// only if the [`bus`] does not answer.
pub fn show(
    names: &[Property],
    units: &[impl AsRef<str>],
    limit: Duration,
    cancel: Cancel<'_>,
) -> Result<Vec<Properties>, String> {
    let units: Vec<&str> = units.iter().map(AsRef::as_ref).collect();
    if !units.iter().any(|unit| unit.contains('*'))
        && let Some(shown) = bus::ask(async |bus| properties::show(bus, names, &units).await)
    {
        return Ok(shown);
    }
    let runner = Runner {
        cancel: &|_| cancel(),
        ..step::runner(limit)
    };
    unit_properties::show(names, &units, &runner).map_err(crate::text::line)
}

/// Like [`show`], for a verb's question about one unit.
pub fn unit(names: &[Property], unit: &str) -> Result<Properties, Failure> {
    let mut shown = show(names, &[unit], ANSWER, &|| false).map_err(Failure::Failed)?;
    Ok(shown.swap_remove(0))
}

/// Like [`unit()`], for one property that has one value.
pub fn value(name: Property, of: &str) -> Result<String, Failure> {
    Ok(unit(&[name], of)?.text(name).to_owned())
}

/// Returns a command that runs its further arguments in a scope, which outlives the caller's unit.
pub fn scope() -> Command {
    let mut scope = Command::new("systemd-run");
    scope.args(["--scope", "--quiet", "--collect"]);
    scope.arg("--property=DefaultDependencies=no");
    scope
}

/// Whether systemd manages this host.
pub fn is_present() -> bool {
    Path::new("/run/systemd/system").exists()
}

/// Whether the host is shutting down.
pub fn is_shutting_down() -> bool {
    let state = || programs::finish(Command::new(SYSTEMCTL).arg("is-system-running"), ANSWER);
    is_present() && state().is_ok_and(|state| state.stdout.starts_with(b"stopping"))
}

/// Returns the systemd unit for this config, or `None` if the file is outside the units' directory.
pub fn repld_unit(config: &Config) -> Option<String> {
    let has_units = config.file.parent() == Path::new(DEFAULT_FILE).parent();
    let stem = config.file.file_stem().filter(|_| has_units)?;
    Some(format!("repld@{}", stem.display()))
}

/// Enables and starts the unit of a node that has been created.
pub fn enable_repld(node: &Node, unit: &str) -> Result<(), Failure> {
    let words = [SYSTEMCTL, "enable", "--now", unit];
    let command = words.map(shell::quoted).join(" ");
    let ended = Command::new(words[0])
        .args(&words[1..])
        // The note about the new link would come before the command's result.
        .envs(crate::ui::output::is_brief().then_some(("SYSTEMD_LOG_LEVEL", "warning")))
        .stdin(Stdio::null())
        .status();
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(failed!(
            "{} was created but did not start: {command} ended with {status}; see journalctl -u \
             {unit}",
            node.name
        )),
        Err(error) => Err(failed!(
            "{} was created but did not start: {command}: {error}",
            node.name
        )),
    }
}

/// Returns the timer's unit, if the units read this config.
pub fn backup_timer(config: &Config) -> Option<String> {
    Some(repld_unit(config)?.replace("repld@", "replicator-backup@") + ".timer")
}

/// Returns the web page's unit, if systemd runs and the units read this config.
pub fn web_unit(config: &Config) -> Option<String> {
    let unit = repld_unit(config).filter(|_| is_present())?;
    Some(unit.replace("repld@", "replicator-web@"))
}
