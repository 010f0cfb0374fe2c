//! Checks the programs and the watchdog that the config names.
//!
//! No program is run. The watchdog is not opened, because that would arm it.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use nbd_server::admin::client::report_of;
use nbd_server::admin::service::Phase;
use nbd_server::config::{Config, Node, Service};
use nbd_server::internal::config::Declared;
use nbd_server::startup;
use repl_base::system::systemd;
use repl_base::ui::explain::Code;

use super::{Line, fail, pass, warning};
use crate::failover::audit::Subject;
use crate::failover::{containers, is_set_up, listeners};
use crate::files::carry::proposal;
use crate::files::class::Site;
use crate::files::footprint::{Footprint, build};
use crate::ties::{self, Data};

pub(super) fn check(config: &Config, running: bool) -> Vec<Line> {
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
            Err(text) => fail("watchdog", Code::NoWatchdog, text),
            Ok(()) if is_device => pass(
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
    if let (Some(failover), None) = (&config.failover, &config.service) {
        findings.push(match &failover.service {
            Service::Command(command) => program("failover", command, "[failover] command"),
            Service::Unit(_) if !systemd::is_present() => fail(
                "failover",
                Code::NoSystemd,
                "systemd is not running here: set command instead of unit under [failover]",
            ),
            Service::Unit(unit) => pass("failover", format!("replctl auto-failover starts {unit}")),
        });
    }
    findings
}

/// Checks that a data node has the units and networks of `[service]`. `repld` runs without them.
pub(super) fn check_declared(declared: &Declared) -> Vec<Line> {
    let obstacles = crate::failover::obstacles(declared);
    let links = crate::failover::missing_links(declared);
    if obstacles.is_empty() && links.is_empty() {
        return vec![pass(
            "service",
            "this host has the units and networks of [service]",
        )];
    }
    let warn = |text| warning("service", Code::ServiceUnfit, text);
    let links = links
        .into_iter()
        .map(|text| warning("service", Code::NoNetwork, text));
    obstacles.into_iter().map(warn).chain(links).collect()
}

/// Counts the calls once, if the service runs on this host.
pub(super) fn count(declared: &Declared, node: &Node) -> Option<Line> {
    let counter = declared
        .calls
        .as_ref()
        .filter(|_| nix::unistd::geteuid().is_root())?;
    let phase = report_of(node).ok()?.service_state?.phase?;
    (phase == Phase::Running).then(|| match crate::failover::count_calls(counter) {
        Ok(count) => pass(
            "calls",
            format!("the service has {}", repl_base::ui::output::calls(count)),
        ),
        Err(why) => warning(
            "calls",
            Code::RiskySetting,
            format!(
                "{why}: repair the service. If calls under [service] is wrong, correct it, and run \
                 replctl adjust"
            ),
        ),
    })
}

/// Audits the service, unless it is starting or stopping.
pub(super) fn audit(declared: &Declared, node: &Node) -> Vec<Line> {
    let warn = |text: String| warning("audit", Code::NotReplicated, text);
    if !nix::unistd::geteuid().is_root() {
        return vec![warn(
            "the service is not audited, because only root sees all processes: run this with sudo"
                .to_owned(),
        )];
    }
    match Subject::current(declared, &node.run_dir)
        .transpose()
        .map(|subject| subject?.audit())
    {
        None => Vec::new(),
        Some(Err(why)) => vec![warn(why)],
        Some(Ok(found)) if found.is_empty() => {
            vec![pass("audit", "the service uses no local data on this host")]
        }
        Some(Ok(found)) => found.iter().map(ToString::to_string).map(warn).collect(),
    }
}

/// Names the servers that would not move, and the files of known kinds that are not carried.
pub(super) fn check_files(service: &Declared, node: &Node) -> Vec<Line> {
    let others = listeners::notices(service).into_iter();
    let mut lines = Vec::from_iter(others.map(|text| warning("service", Code::OtherServer, text)));
    if is_set_up(node) {
        // The `auto-failover` of 0.3.0 records no footprint.
        let footprint =
            Footprint::load(node).unwrap_or_else(|| build::at_present(Site { node, service }));
        let known = proposal::propose(
            Site { node, service },
            &footprint,
            containers::project_files(service),
        );
        lines.extend(known.keys().find(|path| path.exists()).map(|path| {
            let text = format!("files such as {path:?} do not follow the service: see replctl files carry --dry-run");
            warning("files", Code::NotCarried, text)
        }));
    }
    lines
}

/// Names the settings of other programs that would spoil a failover.
pub(super) fn check_ties(config: &Config, service: &Declared, node: &Node) -> Vec<Line> {
    let data = if is_set_up(node) {
        Data::Current
    } else {
        Data::Unused
    };
    let warn = |text: String| warning("service", Code::RiskyHost, text);
    ties::faults(config, &[], service, data)
        .into_iter()
        .map(warn)
        .collect()
}

/// Checks the settings of the service's servers.
pub(super) fn check_settings(config: &Config, node: &Node) -> Vec<Line> {
    let status = nbd_server::admin::client::status_of(node).ok();
    let active = status.and_then(|status| status.primary);
    let differences = active
        .iter()
        .flat_map(|active| crate::local::setting_warnings(config, *active == node.name));
    let warn = |text: String| warning("hosts", Code::OtherSettings, text.replace("\n  ", " "));
    differences.map(warn).collect()
}

/// Warns if neither a program nor a monitoring system would learn of a fault.
pub(super) fn check_alerts(config: &Config, node: &Node) -> Option<Line> {
    let text = "no alert would reach anybody, so a lost standby can go unnoticed: set command \
                under [notify], and run replctl adjust --all";
    (config.notify.is_none() && node.metrics_listen.is_none())
        .then(|| warning("notify", Code::NoAlerts, text))
}

/// Warns if a protected service has no undo or no backup on this host.
pub(super) fn check_ways_back(config: &Config, node: &Node) -> Vec<Line> {
    let mut findings = Vec::new();
    if config.undo_file(node).is_none() {
        let text = "the service has no undo, so a deleted file is gone at once: set size under \
                    [undo], and run replctl adjust";
        findings.push(warning("undo", Code::NoUndo, text));
    }
    if node.backup().is_none() {
        let text = "the service has no backup, so its data is lost with the hosts: see replctl \
                    help backup";
        findings.push(warning("backup", Code::NoBackup, text));
    } else if let Some(timer) = systemd::backup_timer(config)
        && !systemd::unit_is("is-enabled", &timer)
    {
        let text =
            format!("no timer starts backups on this host: run systemctl enable --now {timer}");
        findings.push(warning("backup", Code::NoBackup, text));
    }
    findings
}

/// Checks that `[backup]` would work if this node were Primary. `repld` runs without that.
pub(super) fn check_backup(config: &Config, node: &Node) -> Option<Line> {
    let backup = node.backup()?;
    let runs = crate::backups::check_method(&backup.method);
    Some(match (runs, config.undo_file(node)) {
        (Err(cause), _) => warning("backup", Code::NoProgram, format!("[backup]: {cause}")),
        (_, None) => {
            let text = "backups fail while this node is Primary, because it has no undo file; set \
                        [undo] size, or its undo_size";
            warning("backup", Code::BackupFailed, text)
        }
        (Ok(found), _) => match crate::backups::unmounted(config, &backup.method) {
            Some(text) => warning("backup", Code::NoBackup, text),
            None => pass("backup", found),
        },
    })
}

/// Checks that a program exists and is executable.
fn program(what: &'static str, path: &Path, key: &str) -> Line {
    match nbd_server::program::check(path) {
        Ok(()) => pass(what, format!("{} can be run", path.display())),
        Err(cause) => fail(what, Code::NoProgram, format!("{key} = {cause}")),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::Mark;
    use super::*;

    #[test]
    fn a_missing_program_or_watchdog_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("program");
        let mark = |path: &Path| program("fencing", path, "[fencing] handler").mark;
        assert_eq!(mark(&file), Mark::Fail);
        std::fs::write(&file, "#!/bin/sh\n").expect("written");
        assert_eq!(mark(&file), Mark::Fail);
        let mode = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&file, mode).expect("a program");
        assert_eq!(mark(&file), Mark::Pass);
        assert_eq!(mark(dir.path()), Mark::Fail);

        let text = "resource = \"r\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"64MiB\" }]\n\
            watchdog = { device = \"DEVICE\" }\n[[node]]\nname = \"a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";
        for (device, mark) in [
            ("/dev/null".to_owned(), Mark::Pass),
            (file.display().to_string(), Mark::Warning),
            ("/dev".to_owned(), Mark::Fail),
            ("/dev/no-such-watchdog".to_owned(), Mark::Fail),
        ] {
            let text = text.replace("DEVICE", &device);
            let config = Config::parse(Path::new("r.toml"), &text).expect("a config");
            assert_eq!(check(&config, false)[0].mark, mark, "{device}");
        }
    }
}
