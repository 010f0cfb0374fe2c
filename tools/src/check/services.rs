//! Checks the programs and the watchdog that the config names.
//!
//! No program is run. The watchdog is not opened, because that would arm it.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use nbd_server::config::{Config, Service};
use nbd_server::startup;

use super::{Finding, fine, warning, wrong};
use crate::explain::Code;

pub(super) fn look(config: &Config, running: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(fence_peer) = &config.fence_peer {
        findings.push(program("fencing", &fence_peer.handler, "[fencing] handler"));
    }
    if let Some(notify) = &config.notify {
        findings.push(program("notify", &notify.command, "[notify] command"));
    }
    if let Some(watchdog) = &config.watchdog {
        let device = watchdog.device.display();
        let is_device =
            std::fs::metadata(&watchdog.device).is_ok_and(|file| file.file_type().is_char_device());
        findings.push(match startup::check_watchdog(&watchdog.device, !running) {
            Err(text) => wrong("watchdog", Code::NoWatchdog, text),
            Ok(()) if is_device => fine(
                "watchdog",
                format!("{device} resets this host when repld stops feeding it"),
            ),
            Ok(()) => warning(
                "watchdog",
                Code::NoWatchdog,
                format!("{device} is not a device: nothing will reset this host"),
            ),
        });
    }
    if let Some(failover) = &config.failover {
        findings.push(match &failover.service {
            Service::Command(command) => program("failover", command, "[failover] command"),
            Service::Unit(_) if !Path::new("/run/systemd/system").exists() => wrong(
                "failover",
                Code::NoSystemd,
                "systemd is not running here: set command instead of unit under [failover]",
            ),
            Service::Unit(unit) => fine("failover", format!("replctl auto-failover starts {unit}")),
        });
    }
    findings
}

/// Checks that a program exists and is executable.
fn program(what: &'static str, path: &Path, key: &str) -> Finding {
    match nbd_server::program::check(path) {
        Ok(()) => fine(what, format!("{} can be run", path.display())),
        Err(cause) => wrong(what, Code::NoProgram, format!("{key} = {cause}")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::Verdict;
    use super::*;

    #[test]
    fn what_is_not_there_is_found_before_it_is_needed() {
        let dir = tempfile::tempdir().expect("a directory");
        let place = dir.path().join("program");
        let verdict = |path: &Path| program("fencing", path, "[fencing] handler").verdict;
        assert_eq!(verdict(&place), Verdict::Wrong);
        std::fs::write(&place, "#!/bin/sh\n").expect("written");
        assert_eq!(verdict(&place), Verdict::Wrong);
        let mode = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&place, mode).expect("a program");
        assert_eq!(verdict(&place), Verdict::Fine);
        assert_eq!(verdict(dir.path()), Verdict::Wrong);

        let text = "resource = \"r\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"64MiB\" }]\n\
            watchdog = { device = \"DEVICE\" }\n[[node]]\nname = \"a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";
        for (device, verdict) in [
            ("/dev/null".to_owned(), Verdict::Fine),
            (place.display().to_string(), Verdict::Warning),
            ("/dev".to_owned(), Verdict::Wrong),
            ("/dev/no-such-watchdog".to_owned(), Verdict::Wrong),
        ] {
            let text = text.replace("DEVICE", &device);
            let config = Config::parse(Path::new("r.toml"), &text).expect("a config");
            assert_eq!(look(&config, false)[0].verdict, verdict, "{device}");
        }
    }
}
