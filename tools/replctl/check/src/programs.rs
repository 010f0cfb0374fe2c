//! Checks the programs and the watchdog that the config names.
//!
//! No program is run. The watchdog is not opened, because that would arm it.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use repl_base::system::systemd;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::Service;
use repl_cluster::startup;

use crate::host::{Host, Outcome};

pub(super) fn fencing(host: &Host<'_>) -> Option<Outcome> {
    let handler = &host.config.fence_peer.as_ref()?.handler;
    Some(program(handler, "[fencing] handler"))
}

pub(super) fn notify(host: &Host<'_>) -> Option<Outcome> {
    let command = &host.config.notify.as_ref()?.command;
    Some(program(command, "[notify] command"))
}

pub(super) fn watchdog(host: &Host<'_>) -> Option<Outcome> {
    let path = &host.config.watchdog.as_ref()?.device;
    let device = path.display();
    let is_device = std::fs::metadata(path).is_ok_and(|file| file.file_type().is_char_device());
    Some(match startup::check_watchdog(path, !host.is_running) {
        Err(text) => Err(Problem::failure(Code::NoWatchdog, text)),
        Ok(()) if is_device => Ok(format!(
            "{device} resets this host when repld stops feeding it"
        )),
        Ok(()) => {
            let seen = format!("{device} is not a device: nothing will reset this host");
            Err(Problem::warning(Code::NoWatchdog, seen))
        }
    })
}

pub(super) fn failover(host: &Host<'_>) -> Option<Outcome> {
    let scripted = (host.config.failover.as_ref()).filter(|_| host.config.service.is_none())?;
    Some(match &scripted.service {
        Service::Command(command) => program(command, "[failover] command"),
        Service::Unit(_) if !systemd::is_present() => {
            let remedy = "set command instead of unit under [failover]";
            Err(Problem::failure(Code::NoSystemd, "systemd is not running here").fix(remedy))
        }
        Service::Unit(unit) => Ok(format!("replctl auto-failover starts {unit}")),
    })
}

/// Checks that a program exists and is executable.
fn program(path: &Path, key: &str) -> Outcome {
    match repl_cluster::host::program::check(path) {
        Ok(()) => Ok(format!("{} can be run", path.display())),
        Err(cause) => Err(Problem::failure(
            Code::NoProgram,
            format!("{key} = {cause}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use repl_cluster::admin::Severity;
    use repl_cluster::config::Config;

    use super::*;

    #[test]
    fn a_missing_program_or_watchdog_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("program");
        let severity = |outcome: Outcome| outcome.err().map(|problem| problem.severity);
        let mark = |path: &Path| severity(program(path, "[fencing] handler"));
        assert_eq!(mark(&file), Some(Severity::Down));
        std::fs::write(&file, "#!/bin/sh\n").expect("written");
        assert_eq!(mark(&file), Some(Severity::Down));
        let mode = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&file, mode).expect("a program");
        assert_eq!(mark(&file), None);
        assert_eq!(mark(dir.path()), Some(Severity::Down));

        let text = "resource = \"r\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"64MiB\" }]\n\
            watchdog = { device = \"DEVICE\" }\n[[node]]\nname = \"a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";
        for (device, mark) in [
            ("/dev/null".to_owned(), None),
            (file.display().to_string(), Some(Severity::Degraded)),
            ("/dev".to_owned(), Some(Severity::Down)),
            ("/dev/no-such-watchdog".to_owned(), Some(Severity::Down)),
        ] {
            let text = text.replace("DEVICE", &device);
            let config = Config::parse(Path::new("r.toml"), &text).expect("a config");
            let host = Host::new(&config, &config.nodes[0]);
            assert_eq!(severity(watchdog(&host).unwrap()), mark, "{device}");
        }
    }
}
