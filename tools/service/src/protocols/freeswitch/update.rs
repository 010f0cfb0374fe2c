//! The steps for a FreeSWITCH that 0.3.0 or an older version has protected.

use std::path::Path;

use repl_base::system::paths::paths_in;
use repl_base::system::programs;
use repl_base::system::systemd::UNITS_DIR;
use repl_cluster::admin::problem::Problem;
use repl_cluster::host::bounded;
use servers::freeswitch::{SETTINGS_DIR, UNIT};

use super::settings::Settings;
use super::store;
use crate::update_step;

pub(crate) fn steps(is_active: bool) -> Vec<Problem> {
    let mut steps = Vec::from_iter(programs::require(&[store::PROGRAM]).err().map(|why| {
        update_step::new(format!(
            "a database that a power cut has damaged can keep FreeSWITCH from starting, because \
             {why}"
        ))
    }));
    if is_active && Settings::read(SETTINGS_DIR.as_ref()).is_ok_and(Settings::follows_address) {
        let seen = "FreeSWITCH ends all calls when a network outage removes its address";
        let remedy = format!(
            "set auto-restart to false in {SETTINGS_DIR}/autoload_configs/sofia.conf.xml, and \
             restart it in a quiet hour"
        );
        steps.push(update_step::new(seen).fix(remedy));
    }
    for file in paths_in(Path::new(UNITS_DIR).join(format!("{UNIT}.d"))) {
        if file.extension() == Some("conf".as_ref())
            && bounded::text(&file).is_ok_and(|text| is_from_old_guide(&text))
        {
            let seen = format!("{} recovers calls without repairing them", file.display());
            let remedy = "remove that file, and core-db-dsn in switch.conf.xml. After replctl \
                          upgrade, run replctl protect --recover-calls";
            steps.push(update_step::new(seen).fix(remedy));
        }
    }
    steps
}

fn is_from_old_guide(drop_in: &str) -> bool {
    drop_in
        .lines()
        .any(|line| line.starts_with("ExecStartPost=") && line.contains("sofia recover"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_drop_in_that_recovers_by_itself_is_old() {
        let line = "ExecStartPost=-/usr/bin/fs_cli --retry -x \"sofia recover\"";
        assert!(super::is_from_old_guide(line));
        assert!(!super::is_from_old_guide(&format!(
            "KillSignal=SIGKILL\n#{line}"
        )));
    }
}
