//! Finds the faults of a host with which a protected FreeSWITCH loses calls, or does not start.

use repl_base::system::programs;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::ServiceConfig;

use super::settings::Settings;
use super::{SETTINGS_DIR, is_part_of, store};

/// Only the active host has the service's settings.
pub fn problems(service: &ServiceConfig, is_active: bool) -> Vec<Problem> {
    let mut found = Vec::new();
    if !is_part_of(service) {
        return found;
    }
    if let Err(why) = programs::require(&[store::PROGRAM]) {
        let seen = format!(
            "a database that a power cut has damaged can keep FreeSWITCH from starting, because \
             {why}"
        );
        found.push(Problem::warning(Code::RiskyHost, seen));
    }
    if is_active && Settings::read(SETTINGS_DIR.as_ref()).is_ok_and(Settings::follows_address) {
        let seen = "FreeSWITCH ends all calls when a network outage removes its address";
        let remedy = format!(
            "set auto-restart to false in {SETTINGS_DIR}/autoload_configs/sofia.conf.xml, and \
             restart it in a quiet hour"
        );
        found.push(Problem::warning(Code::RiskyHost, seen).fix(remedy));
    }
    found
}
