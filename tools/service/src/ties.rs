//! Finds the settings of other programs that spoil a failover, and that only the admin can change.
//! `protect` and `check` print the same texts.

mod bundles;
mod databases;
mod firewall;
mod licences;

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use nbd_server::config::Config;
use nbd_server::internal::config::Declared;
use repl_base::system::systemd::{Properties, Property};
use repl_base::system::{step, systemd};

use crate::failover::containers;
use crate::failover::watchers::clients;
use crate::protocols::freeswitch::fusionpbx;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// A unit that sleeps for less is not worth an edit.
const SLEEP_SECONDS_MIN: u32 = 5;

/// The files that this host has in the service's directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data {
    /// The service runs on them.
    Current,
    /// They are a standby's own.
    Unused,
}

fn ask(program: &str, arguments: &[&str]) -> step::Ended {
    step::run(
        Command::new(program).args(arguments),
        ANSWER_TIMEOUT,
        &|| false,
    )
}

/// Returns each fault of this host, with its remedy. `spares` are the addresses that the config is
/// about to get.
pub fn faults(
    config: &Config,
    spares: &[SocketAddr],
    service: &Declared,
    data: Data,
) -> Vec<String> {
    let mut found = [licences::faults(service), bundles::faults(service)].concat();
    found.extend(databases::faults(service));
    let names = [Property::Id, Property::ExecStartPre];
    match systemd::show(&names, &service.units, ANSWER_TIMEOUT, &|| false) {
        Ok(shown) => found.extend(shown.iter().filter_map(sleep_in)),
        // Another check names a host without systemd.
        Err(_) if !systemd::is_present() => {}
        Err(why) => found.push(format!("the units' start commands are unknown: {why}")),
    }
    found.extend(clients::faults(service));
    if data == Data::Current {
        found.extend(firewall::fault(config, spares, service));
        let replicated = Vec::from_iter(crate::systems::roots(service));
        found.extend(fusionpbx::faults(service, &replicated));
        found.extend(containers::skipped_hooks(service));
    }
    found
}

/// Returns the warnings for a plan: the [`faults`], and the limits that no remedy ends.
pub fn warnings(
    config: &Config,
    spares: &[SocketAddr],
    service: &Declared,
    data: Data,
) -> Vec<String> {
    let mut found = faults(config, spares, service, data);
    if data == Data::Current {
        let limits = licences::limits(service)
            .into_iter()
            .chain(bundles::limits(service));
        found.extend(limits.map(|text| text + "."));
    }
    found
}

/// Describes a fixed pause in the properties of one unit. FusionPBX installs such a unit.
fn sleep_in(shown: &Properties) -> Option<String> {
    let is_sleep = |words: &Vec<String>| words[0].rsplit('/').next() == Some("sleep");
    let sleeps = shown.commands().filter(is_sleep);
    let pauses = sleeps.filter_map(|words| words.get(1)?.trim_end_matches('s').parse::<u32>().ok());
    let seconds = pauses.max().filter(|most| *most >= SLEEP_SECONDS_MIN)?;
    let unit = shown.text(Property::Id);
    Some(format!(
        "{unit} sleeps for {seconds} s before each start, which lengthens every failover: on each \
         host, remove that ExecStartPre= with systemctl edit --full {unit}"
    ))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_long_sleep_is_named() {
        for (command, is_named) in [
            ("/bin/sleep 10", true),
            ("sleep 5s", true),
            ("/bin/sleep 1", false),
            ("/bin/nosleep 10", false),
        ] {
            let shown = format!(
                "ExecStartPre={{ path=x ; argv[]={command} ; ignore_errors=no }}\nId=a.service"
            );
            let shown = super::Properties::parse(&shown);
            assert_eq!(super::sleep_in(&shown).is_some(), is_named, "{command}");
        }
    }
}
