//! Finds a target of the admin's `[failover]` that a shutdown would stop too early.

use repl_base::system::systemd::{self, Properties, Property, UNITS_DIR};
use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Service};
use repl_service::update_step;

use super::programs::instance;

pub(crate) fn step(config: &Config) -> Option<Problem> {
    // A config elsewhere is a trial, which the host's units do not use.
    let instance =
        instance(config).filter(|_| config.service.is_none() && systemd::is_present())?;
    let Service::Unit(name) = &config.failover.as_ref()?.service else {
        return None;
    };
    match systemd::unit(&[Property::LoadState, Property::Before], name) {
        Ok(shown) => target(name, &shown, &instance),
        Err(why) => Some(Problem::unchecked(name, why)),
    }
}

/// The guard orders itself after all services and mounts, but not after a target.
fn target(name: &str, shown: &Properties, instance: &str) -> Option<Problem> {
    let guard = format!("replicator-guard@{instance}.service");
    let lacks_order = name.ends_with(".target")
        && shown.is_loaded()
        && !shown.units(Property::Before).any(|unit| unit == guard);
    let dir = repl_cluster::host::shell::quoted(&format!("{UNITS_DIR}/{name}.d"));
    lacks_order.then(|| {
        update_step::run(
            format!("a shutdown stops {name} before it has waited for another node"),
            format!(
                "mkdir -p {dir} && printf '[Unit]\\nBefore={guard}\\n' >> {dir}/guard.conf && \
                 systemctl daemon-reload"
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_target_needs_an_order_before_the_guard() {
        let needs = |name, before| {
            let shown = Properties::parse(&format!("LoadState=loaded\nBefore={before}"));
            target(name, &shown, "x").is_some()
        };
        assert!(needs("a.target", "shutdown.target"));
        assert!(!needs("a.target", "b replicator-guard@x.service") && !needs("a.service", ""));
    }
}
