//! The steps for an Asterisk that 0.3.0 or an older version has protected.

use std::path::Path;

use repl_base::system::anchor::Anchor;
use repl_base::system::processes;
use repl_cluster::admin::problem::Problem;
use repl_cluster::config::service::{Probe, ServiceConfig};
use repl_cluster::host::shell::quoted;
use servers::asterisk::{FREEPBX_UNIT, PROGRAM};

use super::transports::{self, PROBE_ENDPOINT, PROBE_SECTION};
use crate::update_step;

/// Call this on the active host. `dir` has the settings.
pub(crate) fn steps(
    service: &ServiceConfig,
    dir: &Path,
    real_time_since_ms: Option<u64>,
) -> Vec<Problem> {
    let order = |verb| match service.units.iter().any(|unit| unit == FREEPBX_UNIT) {
        true => format!("fwconsole {verb}"),
        false => format!("systemctl {verb} {PROGRAM}"),
    };
    let mut steps = Vec::new();
    if matches!(service.probe, Some(Probe::Sip(_)))
        && service
            .mounts
            .iter()
            .flat_map(|mount| &mount.directories)
            .any(|own| own == dir)
        && let Some(file) = transports::file_for_section(dir, PROBE_ENDPOINT)
        && !file.is_symlink()
        && Anchor::open(dir).is_ok_and(|own| own.is_fixed() && own.real() == dir)
    {
        // Unlike `>>`, this `dd` follows no link that the service's account has made in `dir`.
        steps.push(update_step::run(
            "Asterisk has no endpoint for the probe, so it logs each request, which wears the disks",
            format!(
                "printf {} | dd of={} oflag=append,nofollow conv=notrunc status=none && {}",
                quoted(&PROBE_SECTION.replace('\n', "\\n")),
                quoted(&file.to_string_lossy()),
                order("reload")
            ),
        ));
    }
    let servers = processes::all().filter(|pid| processes::name(*pid).as_deref() == Some(PROGRAM));
    let mut ordinary = servers
        .filter_map(processes::stat)
        .filter(|stat| stat.rt_priority == Some(0));
    if ordinary.any(|stat| {
        let line = processes::read(stat.pid, "cmdline").unwrap_or_default();
        regains_priority(
            &line,
            stat.starttime * 1000 / procfs::ticks_per_second(),
            real_time_since_ms,
        )
    }) {
        steps.push(update_step::run(
            "Asterisk lacks the real-time priority of its option -p. Its restart ends the calls, so \
             choose a quiet hour",
            order("restart"),
        ));
    }
    steps
}

/// Whether a restart would help a server with ordinary priority. The `CPUWeight=` in the units of
/// 0.3.0 made some kernels refuse real-time priority.
fn regains_priority(command_line: &str, started_ms: u64, real_time_since_ms: Option<u64>) -> bool {
    command_line.split('\0').any(|word| word == "-p") && real_time_since_ms > Some(started_ms)
}

#[cfg(test)]
mod tests {
    use super::regains_priority;

    #[test]
    fn a_restart_is_advised_only_if_the_priority_has_become_available() {
        assert!(regains_priority("asterisk\0-p\0", 1, Some(2)));
        assert!(!regains_priority("asterisk\0-r\0", 1, Some(2)));
        assert!(!regains_priority("asterisk\0-p\0", 3, Some(2)));
        assert!(!regains_priority("asterisk\0-p\0", 1, None));
    }
}
