//! Checks the messages of `[notify]`.

use std::fs::{self, File};
use std::io::Write;

use integration::BOUND;

use crate::faults::Fault;
use crate::init::Unit;
use crate::machine::Machine;
use crate::plan::{Node, Step};
use crate::site::Site;
use crate::verdict::{self, Health};
use crate::{Outcome, trace, wait_for};

pub(crate) const SECTION: &str = "\n[notify]\ncommand = \"/run/bin/notify\"\nafter_ms = 1000\n";
/// The notify command. It must not inherit the failed disk of `repld`.
pub(crate) const SCRIPT: &str =
    r#"ulimit -S -f unlimited; echo "$REPLICATOR_EVENT $REPLICATOR_HEALTH $1" >> /run/told"#;
const FILE: &str = "/run/told";
const START: &str = "repld starts";

/// Marks a start of `repld`, which does not know the alerts of the previous process.
pub(crate) fn note_start(machine: &Machine) {
    let file = File::options()
        .create(true)
        .append(true)
        .open(machine.path(FILE));
    writeln!(file.expect("a file"), "{START}").expect("room for a line");
}

fn messages(site: &Site, host: Node) -> String {
    fs::read_to_string(site.machine(host).path(FILE)).unwrap_or_default()
}

/// Returns an alert of the host's current `repld` whose end has not been notified.
fn open_alert(site: &Site, host: Node) -> Option<String> {
    let all = messages(site, host);
    let current = all.rsplit(START).next()?;
    ["verdict ", "health "].into_iter().find_map(|event| {
        let last = current
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix(event))?;
        (!last.starts_with("ok ")).then(|| last.to_owned())
    })
}

/// Each `repld` must raise an alert, unless the verdict on its host becomes `ok` by itself.
pub(crate) fn expect_raised(site: &Site) -> Outcome {
    let can_notify = |host: &Node| !site.faults.contains(&Fault::NoNotify(host));
    for host in site.consoles().into_iter().filter(can_notify) {
        let is_ok = || verdict::read(site, host).is_ok_and(|v| v.health == Health::Ok);
        let is_done =
            || open_alert(site, host).is_some() || !site.init(host).runs(Unit::Repld) || is_ok();
        if !wait_for(BOUND, is_done) {
            let text = verdict::read(site, host)?.text;
            return Err(format!("{host} notifies nobody of: {text}"));
        }
    }
    Ok(())
}

/// Each alert must end in a healthy cluster.
pub(crate) fn expect_ended(site: &Site, steps: &[Step]) -> Outcome {
    for host in site.consoles() {
        // A restart in place leaves no mark in the file.
        if !steps.contains(&Step::RestartInPlace(host))
            && !wait_for(BOUND, || open_alert(site, host).is_none())
        {
            return Err(format!(
                "{host} does not notify the end of its alert:\n{}",
                messages(site, host)
            ));
        }
    }
    Ok(())
}

/// Returns how often a host has notified this event.
pub(crate) fn count(site: &Site, host: Node, event: &str) -> usize {
    messages(site, host)
        .lines()
        .filter(|line| line.starts_with(event))
        .count()
}

/// The host must notify exactly one more outage than `before`, with its length and its cause.
pub(crate) fn expect_outage(site: &Site, host: Node, event: &str, before: usize) -> Outcome {
    wait_for(BOUND, || count(site, host, event) > before);
    // `auto-failover` repeats the outage in its reports meanwhile.
    site.await_writes("after an outage was due to be notified")?;
    let all = messages(site, host);
    match Vec::from_iter(all.lines().filter(|line| line.starts_with(event)))[before..] {
        [line]
            if line
                .split_once(" s: ")
                .is_some_and(|(_, cause)| !cause.is_empty()) =>
        {
            trace(format!("{host} notifies: {line}"));
            Ok(())
        }
        _ => Err(format!(
            "{host} must notify once that the service has {event}:\n{all}"
        )),
    }
}
