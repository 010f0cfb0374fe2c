//! Judges the fencing and the quorum of two hosts without a witness.

use nbd_server::internal::admin::PAIR_REMEDIES;

use super::fencing::unused_power_fence;
use super::{Problem, Site, commands, manual, problem};
use crate::cib;
use crate::fences;
use crate::graph::Graph;
use crate::table::{self, FENCING, NO_QUORUM, PRIORITY, RACE_DELAY};
use crate::votes::CONFIG_FILE;
use crate::xml::Element;

/// Returns why the disk could not rely on a fence of one of `hosts`, once fencing is on.
pub(crate) fn lack_of_power_fence(cib: &Element, hosts: &[String]) -> Option<Problem> {
    let without = Vec::from_iter(hosts.iter().filter(|host| !fences::can_stop(cib, host)));
    if let Some(unused) = without
        .iter()
        .find_map(|host| unused_power_fence(cib, host))
    {
        return Some(unused);
    }
    if !without.is_empty() {
        let names = Vec::from_iter(without.iter().map(|host| host.as_str())).join(" or ");
        let text = format!("no device cuts the power of {names}, so two hosts do not fail over");
        return Some(manual(text, PAIR_REMEDIES));
    }
    let (host, device) = hosts
        .iter()
        .find_map(|host| Some((host, fences::substitute_for_power(cib, host)?)))?;
    Some(manual(
        format!(
            "Pacemaker can fence {host} with {device}, which leaves the power on, so no fence lets \
             the disk continue"
        ),
        format!("remove {device}, or use it only in fencing levels that also have a power fence"),
    ))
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
    faults.extend(race(graph).filter(|_| !has_third_vote));
    faults
}

/// Without a QDevice, both hosts keep their quorum when all links are cut.
fn race(graph: &Graph<'_>) -> Option<Problem> {
    let cib = graph.cib;
    if fences::has_delayed_device(cib) {
        return None;
    }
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
    let text = "no delay lets the host that serves fence first, so a cut of all links can switch \
                both hosts off";
    (!steps.is_empty()).then(|| problem(text, steps.join(" && ")))
}
