//! Judges the fencing and the quorum of two hosts without a witness.

use repl_cluster::admin::partner::REMEDIES as PAIR_REMEDIES;

use super::fencing::unused_device;
use super::{Problem, Site, commands, manual, problem};
use crate::graph::Graph;
use crate::power::{self, OnTarget};
use crate::table::{self, FENCING, NO_QUORUM, PRIORITY, RACE_DELAY, RECHECK};
use crate::votes::CONFIG_FILE;
use crate::xml::Element;
use crate::{build, cib, fences};

/// Returns why the disk could not rely on a fence of one of `hosts`, once fencing is on.
pub(crate) fn lack_of_power_fence(cib: &Element, hosts: &[String]) -> Option<Problem> {
    let without = Vec::from_iter(hosts.iter().filter(|h| power::devices(cib, h).is_empty()));
    let unused = |host: &&String| {
        let mut devices = fences::meant_for(cib, host).filter(|e| power::is_power_fence(cib, e));
        unused_device(cib, devices.next()?, host, "cut the power of")
    };
    let lack = || {
        let names = Vec::from_iter(without.iter().map(|host| host.as_str())).join(" or ");
        let text = format!("no device cuts the power of {names}, so two hosts do not fail over");
        (!without.is_empty()).then(|| manual(text, PAIR_REMEDIES))
    };
    (without.iter().find_map(unused))
        .or_else(|| void_fence(cib, hosts))
        .or_else(lack)
}

/// Says why the devices of one of `hosts` do not let the other host continue. `fence_repl` alone is no
/// such fault, because nobody takes it for a power fence.
pub(crate) fn void_fence(cib: &Element, hosts: &[String]) -> Option<Problem> {
    hosts.iter().find_map(|host| {
        if let Some(device) = power::left_out(cib, host) {
            let id = device.id();
            let text = format!("two hosts do not fail over, because no fencing level of {host} has {id}");
            return Some(manual(text, format!("add a further level with {id} for {host}")));
        }
        let (found, has_power) = (power::loophole(cib, host)?, !power::devices(cib, host).is_empty());
        let (name, reason) = (found.name(), &found.doubt.reason);
        let remedy = match found.device {
            Some(device) if !has_power && fences::is_ours(device) => return None,
            _ if let Some(parameter) = &found.doubt.parameter => {
                format!("remove {parameter} from {name}")
            }
            _ if !has_power => PAIR_REMEDIES.to_owned(),
            Some(_) => {
                format!("remove {name}, or use it only in fencing levels that also have a power fence")
            }
            None => "add a witness, or turn SBD off".to_owned(),
        };
        let vouch = found.device.filter(|_| found.doubt.can_vouch).map(|device| {
            let command = commands::meta(Some(device), power::VOUCH, "true");
            format!("only if each success of {name} has cut the power, say so with {command}; otherwise ")
        });
        let text = format!(
            "two hosts do not fail over, because a fence of {host} can leave it running: {name} {reason}"
        );
        Some(manual(text, vouch.unwrap_or_default() + &remedy))
    })
}

/// Whether Pacemaker can take more than a minute to try a repaired device.
pub(crate) fn retries_late(cib: &Element) -> bool {
    let seconds = RECHECK
        .property(cib)
        .and_then(|(_, value)| cib::seconds(value));
    seconds.is_none_or(|seconds| seconds == 0 || Some(seconds) > cib::seconds(RECHECK.value))
}

/// Words a power fence that can run on its own target, with its repair.
pub(crate) fn on_target(cib: &Element, found: &OnTarget<'_>) -> Problem {
    let (device, command) = match *found {
        OnTarget::Only(device, host) => {
            let id = commands::free_id(cib, &ban_id(device, host));
            let ban = build::ban(&id, device.id(), host);
            (device, commands::create("constraints", &ban))
        }
        OnTarget::Shared(device) => (
            device,
            commands::parameter(device, power::ACTION_LIMIT, "2"),
        ),
    };
    let text = format!(
        "{} can run on its own target, so a fence that shuts the host down can wait two minutes \
         for itself",
        device.id()
    );
    problem(text, command)
}

pub(crate) fn ban_id(device: &Element, host: &str) -> String {
    format!("{}_not_on_{host}", device.id())
}

/// Whether Pacemaker starts resources, and fences, on a host that has never seen the other one.
pub(crate) fn ignores_quorum(cib: &Element) -> bool {
    let policy = NO_QUORUM.property(cib);
    policy.is_some_and(|(_, value)| value.eq_ignore_ascii_case("ignore"))
}

pub(super) fn judge(graph: &Graph<'_>, site: &Site) -> Vec<Problem> {
    let cib = graph.cib;
    if let Some(lack) = lack_of_power_fence(cib, &site.hosts) {
        return vec![lack];
    }
    let mut faults = Vec::new();
    if !table::is_fencing_on(cib) {
        faults.push(problem(
            "fencing is off, so the power fence is not used, and two hosts do not fail over",
            commands::property(FENCING.name_in(cib, site.names), FENCING.value),
        ));
    }
    let has_third_vote = site.corosync_votes.is_some_and(|votes| votes > 2);
    let flags = site.corosync_votes.filter(|_| !has_third_vote);
    let flags = flags.map(|_| site.corosync_flags);
    if flags.is_some_and(|flags| !flags.is_two_node) {
        // Until then, only `no-quorum-policy=ignore` lets one host continue.
        let text = "Corosync lacks two_node, so neither host has quorum without the other";
        let remedy = format!(
            "set two_node: 1 under quorum in {CONFIG_FILE} on both hosts, and run corosync-cfgtool -R"
        );
        faults.push(manual(text, remedy));
    } else if ignores_quorum(cib) {
        faults.push(problem(
            "the cluster has no-quorum-policy=ignore, so a host that boots while the links are cut \
             fences the one that serves",
            commands::property(NO_QUORUM.names[0], NO_QUORUM.value),
        ));
    }
    if flags.is_some_and(|flags| flags.is_two_node && !flags.waits_for_all) {
        faults.push(manual(
            "Corosync has wait_for_all: 0, so a host that boots while the links are cut fences the \
             one that serves",
            format!("remove that line from {CONFIG_FILE} on both hosts"),
        ));
    }
    faults.extend(race(graph, &site.hosts).filter(|_| !has_third_vote));
    let devices = power::on_targets(cib, &site.hosts);
    faults.extend(devices.iter().map(|found| on_target(cib, found)));
    if retries_late(cib) {
        faults.push(problem(
            "after ten failed fences, Pacemaker waits for cluster-recheck-interval, so a repaired \
             device can stay unused for minutes",
            commands::property(RECHECK.names[0], RECHECK.value),
        ));
    }
    faults
}

/// Without a QDevice, both hosts keep their quorum when all links are cut.
fn race(graph: &Graph<'_>, hosts: &[String]) -> Option<Problem> {
    let cib = graph.cib;
    let cause = match power::common_delay_s(cib, hosts)? {
        0 => "no delay lets the host that serves fence first".to_owned(),
        seconds => format!("the fences of both hosts have the same delay of {seconds} s"),
    };
    let mut steps = Vec::new();
    if !fences::has_priority_delay(cib) {
        steps.push(commands::property(RACE_DELAY.names[0], RACE_DELAY.value));
    }
    let name = PRIORITY.names[0];
    let has_priority = |e| cib::meta(cib, e, name).and_then(|(n, _)| cib::score(n)) > Some(0);
    if !graph
        .service()
        .into_iter()
        .chain([graph.volume])
        .any(has_priority)
    {
        let clone = graph.top(graph.volume);
        steps.push(commands::meta(Some(clone), name, PRIORITY.value));
    }
    let text = format!("{cause}, so a cut of all links can switch both hosts off");
    (!steps.is_empty()).then(|| problem(text, steps.join(" && ")))
}
