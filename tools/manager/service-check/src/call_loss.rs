//! Finds the settings with which a `[service]` ends calls that a single host would keep.

use std::time::Duration;

use repl_base::ui::explain::Code;
use repl_check::Outcome;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Ack, Config, NodeRole, OnNoQuorum};
use repl_service::required_settings::{LEASE_MS, has_last_host};

use super::services::passed_unless;

/// A healthy SAN can stall for this long.
const DISK_STALL_MS: u32 = 20_000;
/// A database can need this long to stop.
const STOP_TIME: Duration = Duration::from_secs(10);

pub(super) fn check(config: &Config) -> Vec<Outcome> {
    passed_unless(risks(config), "the settings tolerate short interruptions")
}

fn risks(config: &Config) -> Vec<Problem> {
    let (policy, mut risks) = (&config.policy, Vec::new());
    let count = |role| config.nodes.iter().filter(|n| n.role == role).count();
    let (hosts, witnesses) = (count(NodeRole::Data), count(NodeRole::Witness));
    let mut name = |setting: &str, effect: &str, remedy: &str| {
        let seen = format!("with {setting}, {effect}");
        let remedy = format!("{remedy}, and run replctl adjust --all");
        risks.push(Problem::warning(Code::RiskySetting, seen).fix(remedy));
    };
    let remove = "remove that key from [policy]";
    if policy.lease_ms < LEASE_MS {
        name(
            &format!("lease_ms = {}", policy.lease_ms),
            "a pause of 3 s, as for a VM snapshot, can end all calls",
            &format!("set lease_ms = {LEASE_MS} under [policy]"),
        );
    }
    if has_last_host(config) && !config.continues_alone {
        name(
            "continue_alone = false",
            "the last host stops serving while the witness is away",
            "set continue_alone = true under [policy]",
        );
    }
    if policy.disk_timeout_ms <= DISK_STALL_MS {
        name(
            &format!("disk_timeout_ms = {}", policy.disk_timeout_ms),
            "a short stall of the disk can end all calls",
            remove,
        );
    }
    if policy.on_no_quorum == OnNoQuorum::IoError {
        let effect = "a network outage gives the service I/O errors";
        name("on_no_quorum = \"io-error\"", effect, remove);
    }
    if let after_ms @ 1.. = policy.disconnect_clients_after_ms {
        let setting = format!("disconnect_clients_after_ms = {after_ms}");
        name(
            &setting,
            "a network outage disconnects the service's disk",
            remove,
        );
    }
    if policy.ack == Ack::All && hosts > 2 {
        name(
            "ack = \"all\"",
            "one hung standby stalls the service's writes",
            remove,
        );
    }
    if hosts % 2 == 0 && witnesses > 0 && !(1..=DISK_STALL_MS).contains(&policy.drop_after_ms) {
        let setting = format!("drop_after_ms = {}", policy.drop_after_ms);
        name(
            &setting,
            "the service's writes wait for a lost host",
            remove,
        );
    }
    if let Some(watchdog) = &config.watchdog {
        let seen = format!(
            "with [watchdog], a network outage that outlasts the lease by {} ms can reset the \
             host, which ends all calls",
            watchdog.after.as_millis()
        );
        let remedy = "on every host, remove that table, and restart repld";
        risks.push(Problem::warning(Code::RiskySetting, seen).fix(remedy));
    }
    if let Some(failover) = config
        .failover
        .as_ref()
        .filter(|f| f.stop_timeout < STOP_TIME)
    {
        let seen = format!(
            "with stop_timeout_ms = {}, a planned stop can kill the database",
            failover.stop_timeout.as_millis()
        );
        let remedy = "on every host, remove that key from [failover], and run replctl restart";
        risks.push(Problem::warning(Code::RiskySetting, seen).fix(remedy));
    }
    risks
}

#[cfg(test)]
mod tests {
    use repl_cluster::config::{LEASE_MS_DEFAULT, Watchdog};

    use super::*;
    use repl_testing::Site;

    #[test]
    fn each_risky_setting_is_named_in_the_layouts_that_it_harms() {
        type Change = fn(&mut Config);
        let cases: [(&str, Option<&str>, Change); 12] = [
            ("abw", Some("continue_alone"), |c| c.continues_alone = false),
            ("abc", None, |c| c.continues_alone = false),
            ("abw", None, |_| {}),
            ("abw", Some("lease_ms = 1000"), |c| {
                c.policy.lease_ms = LEASE_MS_DEFAULT
            }),
            ("abw", Some("disk_timeout_ms"), |c| {
                c.policy.disk_timeout_ms = 5000
            }),
            ("abw", Some("io-error"), |c| {
                c.policy.on_no_quorum = OnNoQuorum::IoError
            }),
            ("abw", Some("disconnect_clients"), |c| {
                c.policy.disconnect_clients_after_ms = 1
            }),
            ("abw", Some("drop_after_ms = 0"), |c| {
                c.policy.drop_after_ms = 0
            }),
            ("abc", None, |c| c.policy.drop_after_ms = 0),
            ("abc", Some("ack ="), |c| c.policy.ack = Ack::All),
            ("abw", None, |c| c.policy.ack = Ack::All),
            ("abw", Some("[watchdog]"), |c| {
                let (device, after) = ("/none".into(), Duration::ZERO);
                c.watchdog = Some(Watchdog { device, after });
            }),
        ];
        for (layout, named, change) in cases {
            let mut config = Site::new(layout).config;
            (config.policy.lease_ms, config.policy.disk_timeout_ms) = (LEASE_MS, 30_000);
            config.continues_alone = true;
            change(&mut config);
            let risks = risks(&config);
            assert_eq!(risks.len(), named.iter().len(), "{named:?}: {risks:?}");
            assert!(
                named.is_none_or(|text| risks[0].text.contains(text)),
                "{risks:?}"
            );
        }
    }
}
