//! Finds the settings of other programs that spoil a failover, and that only the admin can change.
//! `protect` and `check` print the same texts.

pub(crate) mod bundles;
pub(crate) mod databases;
pub(crate) mod firewall;
pub(crate) mod licences;

use std::process::Command;
use std::time::Duration;

use repl_base::system::step;
use repl_base::system::systemd::{self, Properties, Property};
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::ServiceConfig;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// A unit that sleeps for less is not worth an edit.
const SLEEP_SECONDS_MIN: u32 = 5;

fn ask(program: &str, arguments: &[&str]) -> step::Ended {
    step::run(
        Command::new(program).args(arguments),
        ANSWER_TIMEOUT,
        &|| false,
    )
}

/// Names the limits that no remedy ends. Only a plan of `protect` shows them.
pub(crate) fn limits(service: &ServiceConfig) -> Vec<Problem> {
    let limits = licences::limits(service).into_iter();
    let texts = limits.chain(bundles::limits(service));
    repl_cluster::admin::warnings(Code::RiskyHost, texts.map(|text| text + "."))
}

/// Names the units that sleep before each start.
pub(crate) fn sleeps(service: &ServiceConfig) -> Vec<Problem> {
    let names = [Property::Id, Property::ExecStartPre];
    match systemd::show(&names, &service.units, ANSWER_TIMEOUT, &|| false) {
        Ok(shown) => shown.iter().filter_map(sleep_in).collect(),
        // Another check names a host without systemd.
        Err(_) if service.units.is_empty() || !systemd::is_present() => Vec::new(),
        Err(why) => vec![Problem::unchecked(
            "the units' commands before a start",
            why,
        )],
    }
}

/// Describes a fixed pause in the properties of one unit. FusionPBX installs such a unit.
fn sleep_in(shown: &Properties) -> Option<Problem> {
    let is_sleep = |words: &Vec<String>| words[0].rsplit('/').next() == Some("sleep");
    let sleeps = shown.commands().filter(is_sleep);
    let pauses = sleeps.filter_map(|words| words.get(1)?.trim_end_matches('s').parse::<u32>().ok());
    let seconds = pauses.max().filter(|most| *most >= SLEEP_SECONDS_MIN)?;
    let unit = shown.text(Property::Id);
    let seen =
        format!("{unit} sleeps for {seconds} s before each start, which lengthens every failover");
    let remedy =
        format!("on each host, remove that ExecStartPre= with systemctl edit --full {unit}");
    Some(Problem::warning(Code::RiskyHost, seen).fix(remedy))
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
