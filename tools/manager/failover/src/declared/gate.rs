//! Keeps the service's units from starting on a host's own, outdated files.
//!
//! Package upgrades, cron jobs and boots start units on any host. So each service unit gets a
//! drop-in whose `ExecCondition=` runs `replctl gate-unit`, before any command of the unit itself.
//! The drop-ins are in `/etc`, because they must work before `auto-failover` has started.
//!
//! The same program attaches the packet filter to the starting unit. Sockets and the members of the
//! listed units get a drop-in only for that.

use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf, absolute};
use std::sync::LazyLock;
use std::{fs, io};

use repl_base::system::paths::paths_in;
use repl_base::system::systemd::{UNITS_DIR, quoted};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::{bounded, durable};
use repl_service::record::Record;
use repl_service::{containers, filter, groups, say, units, warn};

use super::{recovery, storage};

/// The exit codes of a condition that fail a start, and that skip it silently.
const FAIL: u8 = 255;
const SKIP: u8 = 1;

const SUPERVISOR_DROP_IN: &str = "\
    # Written by replctl auto-failover. A probe that runs out of memory must not stop the service.\n\
    [Service]\n\
    OOMPolicy=continue\n";

/// The kernel forgets the program's path when an upgrade replaces the file.
static PROGRAM: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::current_exe().ok());

/// Writes the drop-ins of the config's units, and removes those of units that it no longer lists.
pub fn install(config: &Config, node: &Node) -> Result<(), String> {
    let program = PROGRAM.as_ref().ok_or("/proc is not mounted")?;
    let file = absolute(&config.file).unwrap_or_else(|_| config.file.clone());
    let units = config
        .service
        .as_ref()
        .map_or(&[][..], |service| &service.units);
    let name = format!("50-replicator-{}.conf", config.resource);
    let members = repl_service::view::units::find(units).inspect_err(|why| {
        say(&format!(
            "warning: cannot list the parts of the units: {why}"
        ));
    });
    let command = [program, &file, &node.run_dir].map(PathBuf::as_path);
    let mut texts = drop_ins(units, command, true);
    let recovering = servers::recovering_unit(units);
    if let Some((_, text)) = texts.iter_mut().find(|(unit, _)| Some(unit) == recovering) {
        let recovers_calls = config.service.iter().any(|service| service.recovers_calls);
        *text += &recovery::hooks::drop_in(program, &node.run_dir, recovers_calls);
    }
    for unit in units {
        let starters = repl_service::systems::starters(unit)
            .into_iter()
            .filter(|starter| !units.contains(starter));
        for starter in starters {
            texts.retain(|(other, _)| *other != starter);
            texts.push((starter, starter_drop_in(unit, command)));
        }
    }
    if config.service.is_some() {
        let instance = file.file_stem().unwrap_or_default().display();
        texts.push((
            format!("replicator-failover@{instance}.service"),
            supervisor_drop_in(units),
        ));
    } else {
        filter::remove_all(&node.run_dir);
    }
    // The real name of a listed alias is a member, and a file of the same name would hide the gate.
    let members_name = format!("51-replicator-{}.conf", config.resource);
    let root = Path::new(UNITS_DIR);
    let update_members = || match &members {
        Ok(all) => update(
            root,
            &members_name,
            &drop_ins(all.members(), command, false),
        ),
        // The members are unknown, so they keep their drop-ins.
        Err(_) => Ok(false),
    };
    let write = || io::Result::Ok(update(root, &name, &texts)? | update_members()?);
    match write() {
        Ok(true) => units::reload(),
        Ok(false) => Ok(()),
        Err(error) => Err(format!("cannot write to {UNITS_DIR}: {error}")),
    }
}

/// The reference to the workers keeps them loaded on a standby. systemd would otherwise load all
/// earlier units anew for each question about one, which delays a failover.
fn supervisor_drop_in(units: &[String]) -> String {
    let workers = units.iter().filter(|unit| servers::is_worker(unit, units));
    match Vec::from_iter(workers.cloned()).join(" ").as_str() {
        "" => SUPERVISOR_DROP_IN.to_owned(),
        workers => format!("{SUPERVISOR_DROP_IN}[Unit]\nBefore={workers}\n"),
    }
}

/// Writes the text of each unit. Returns whether a file has changed.
fn update(root: &Path, name: &str, texts: &[(String, String)]) -> io::Result<bool> {
    let files = paths_in(root).map(|dir| dir.join(name));
    let mut stale = Vec::from_iter(files.filter(|file| file.exists()));
    let mut has_changed = false;
    for (unit, text) in texts {
        let dir = root.join(format!("{unit}.d"));
        let file = dir.join(name);
        stale.retain(|other| *other != file);
        if bounded::text(&file).ok().as_ref() != Some(text) {
            durable::create_dirs(&dir, 0o755)?;
            durable::write(&file, text.as_bytes(), 0o644, true)?;
            has_changed = true;
        }
    }
    stale.iter().try_for_each(|file| durable::remove(file))?;
    Ok(has_changed || !stale.is_empty())
}

/// Returns each unit that needs a drop-in, with its text.
fn drop_ins(units: &[String], command: [&Path; 3], are_listed: bool) -> Vec<(String, String)> {
    let all = units
        .iter()
        .enumerate()
        .map(|(at, unit)| (unit, are_listed.then(|| &units[..at])));
    let all = all.filter(|(unit, _)| groups::has_sockets(unit));
    Vec::from_iter(all.map(|(unit, earlier)| (unit.clone(), drop_in(unit, earlier, command))))
}

/// `earlier` has the units that start first, if the config lists this one.
fn drop_in(unit: &str, earlier: Option<&[String]>, command: [&Path; 3]) -> String {
    // An upgrade enables a worker again, and it repeats a failed start without a pause.
    let is_worker = servers::is_worker(unit, earlier.unwrap_or_default());
    let line = condition(unit, command, if is_worker { SKIP } else { FAIL });
    let only_filter = |setting| {
        format!(
            "# Written by replctl auto-failover. The unit gets the service's packet filter.\n\
             {setting}=-{line}\n"
        )
    };
    let earlier = match earlier {
        _ if unit.ends_with(".socket") => return only_filter("[Socket]\nExecStartPre"),
        None => return only_filter("[Service]\nExecCondition"),
        Some(earlier) => earlier.join(" "),
    };
    format!(
        "# Written by replctl auto-failover. The unit starts only on the host that has its files.\n\
         [Unit]\n\
         After={earlier}\n\
         [Service]\n\
         ExecCondition={line}\n"
    )
}

/// Returns the text for another unit that starts the same server as the listed `unit`. The upgrade
/// of its package must not fail.
fn starter_drop_in(unit: &str, command: [&Path; 3]) -> String {
    let line = condition(unit, command, SKIP);
    format!(
        "# Written by replctl auto-failover. The unit starts only where {unit} may start.\n\
         [Service]\n\
         ExecCondition={line}\n"
    )
}

/// Returns the command that asks the gate. Without the package, it has no effect.
fn condition(unit: &str, command: [&Path; 3], refusal: u8) -> String {
    let [program, config, run_dir] = command.map(|path| quoted(&path.to_string_lossy()));
    let unit = quoted(unit);
    format!(
        "+/bin/sh -c '[ ! -e \"$$1\" ] || \"$$@\" || exit {refusal}' sh {program} gate-unit {unit} \
         {config} {run_dir}"
    )
}

/// Decides about the start of a unit, and returns the exit code. `file` is the config. Drop-ins
/// outlive an update, so these arguments must stay.
pub fn run_gate(unit: &str, file: &Path, run_dir: &Path) -> u8 {
    let is_mounted = |record: Record| record.is_ready && storage::fault(&record) == Ok(None);
    // A config with a typing error, or on a disk that is still locked, must not open the gate.
    let is_listed = || match Config::load(file) {
        Ok(config) => config
            .service
            .is_some_and(|service| service.units.iter().any(|listed| listed == unit)),
        Err(_) => {
            file.exists() || repl_cluster::node::mounts::unmounted_above(file, file).is_some()
        }
    };
    if Record::load(run_dir).is_ok_and(|run| run.is_some_and(is_mounted))
        || unit.ends_with(".socket")
        || !is_listed()
    {
        filter::prepare_own_unit(run_dir);
        containers::unit::note_node(unit, run_dir);
        return 0;
    }
    log_for(
        unit,
        &format!(
            "{unit} may not start here: its files are on the replicated disk, which is not mounted on \
         this host. auto-failover starts it on the Primary; run replctl status --all to see where"
        ),
    );
    1
}

/// Puts a line into the unit's journal, also if the unit discards its output or sends it to a file.
fn log_for(unit: &str, line: &str) {
    warn(line);
    // systemd connects a unit's output to the journal with a socket.
    if fs::metadata("/proc/self/fd/2").is_ok_and(|stderr| stderr.file_type().is_socket()) {
        return;
    }
    // This process may end before journald has looked up its unit.
    let entry = format!(
        "SYSLOG_IDENTIFIER=replctl\nPRIORITY=4\nOBJECT_SYSTEMD_UNIT={unit}\nMESSAGE={line}\n"
    );
    let _ = UnixDatagram::unbound().and_then(|socket| {
        socket.set_nonblocking(true)?;
        socket.send_to(entry.as_bytes(), "/run/systemd/journal/socket")
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_services_of_this_resource_keep_a_drop_in() {
        let root = tempfile::tempdir().unwrap();
        let list = |name, units: &[&str]| {
            let units = Vec::from_iter(units.iter().map(|unit| (*unit).to_owned()));
            let texts = drop_ins(&units, [Path::new("/a b/%n$\""); 3], true);
            update(root.path(), name, &texts).unwrap()
        };
        let read = |file| fs::read_to_string(root.path().join(file));
        assert!(list("other", &["a.service"]));
        assert!(list("own", &["a.service", "b.service", "c.timer"]));
        assert!(!list("own", &["a.service", "b.service"]));
        let text = read("b.service.d/own").unwrap();
        assert!(text.contains("After=a.service\n") && text.contains(r#" "/a b/%%n$$\"" "#));
        assert!(list("own", &["b.service"]));
        assert!(read("a.service.d/own").is_err() && read("a.service.d/other").is_ok());
    }
}
