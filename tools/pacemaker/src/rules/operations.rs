//! Finds missing monitors, and time-outs that are too short.

use super::{Problem, commands, problem};
use crate::build::{self, duration};
use crate::cib::{self, is_agent, seconds};
use crate::graph::{Graph, Part};
use crate::table::{self, FAILURE_TIMEOUT, Operation, timeout_s};
use crate::xml::Element;

pub(super) fn judge(graph: &Graph<'_>) -> Vec<Problem> {
    let (mut faults, mut resources) = (Vec::new(), graph.service());
    resources.insert(0, graph.volume);
    for resource in &resources {
        let advised = match resource {
            e if is_agent(e, "replicator", "volume") => table::VOLUME,
            e if is_agent(e, "replicator", "nbd") => table::DEVICE,
            e if is_agent(e, "heartbeat", "Filesystem") => table::FILE_SYSTEM,
            e if cib::is_unit(e) => table::UNIT,
            e if Part::of(e) != Part::Helper => table::OTHER,
            _ => &[],
        };
        faults.extend(
            advised
                .iter()
                .filter_map(|op| operation(graph.cib, resource, op)),
        );
    }
    for fault in resources.iter().filter_map(|e| failure_timeout(graph, e)) {
        if !faults.contains(&fault) {
            faults.push(fault);
        }
    }
    faults
}

/// Finds the fault of the monitor that renews a standby's promotion score.
pub(crate) fn of_scores(graph: &Graph<'_>) -> Option<Problem> {
    let advised = table::VOLUME
        .iter()
        .find(|op| op.role == Some("Unpromoted"))?;
    // A short time-out does not keep the monitor from running.
    let least = (0, "");
    operation(graph.cib, graph.volume, &Operation { least, ..*advised })
}

fn operations(top: &Element) -> impl Iterator<Item = &Element> {
    top.all().filter(|element| element.tag == "op")
}

fn interval_s(op: &Element) -> Option<u64> {
    seconds(op.get("interval"))
}

/// Whether `op` does the job of `advised`.
fn matches(op: &Element, advised: &Operation) -> bool {
    let reads_disk = cib::parameter(op, "OCF_CHECK_LEVEL").is_some_and(|level| level != "0");
    let role = op.get("role");
    op.get("name") == advised.name
        && (op.get("enabled").is_empty() || cib::is_true(op.get("enabled")))
        && (advised.interval_s == 0
            || interval_s(op) != Some(0)
                && role != "Stopped"
                && cib::is_promoted(role) == advised.role.is_some_and(cib::is_promoted)
                && (reads_disk == advised.writes || advised.if_missing.is_some()))
}

fn operation(cib: &Element, resource: &Element, advised: &Operation) -> Option<Problem> {
    let role = advised.role.map(|role| format!(" for the role {role}"));
    let (id, name) = (
        resource.id(),
        advised.name.to_owned() + &role.unwrap_or_default(),
    );
    // Pacemaker tells monitors apart by their intervals, and ignores a second one.
    let first_with = |interval| {
        operations(resource).find(|op| op.get("name") == "monitor" && interval_s(op) == interval)
    };
    // Steps of two keep the intervals for the two roles apart.
    let mut intervals = (advised.interval_s..).step_by(2);
    let free_s = intervals.find(|s| *s == 0 || first_with(Some(*s)).is_none())?;
    let add = || {
        let mut op = build::operation(
            id,
            &Operation {
                interval_s: free_s,
                ..*advised
            },
        );
        op.set("id", &commands::free_id(cib, op.id()));
        let list = Element::new("operations", &[]).with([op]);
        commands::modify(&Element::new("primitive", &[("id", id)]).with([list]))
    };
    let change = |op: &Element, key, seconds| {
        commands::modify(&Element::new(
            "op",
            &[("id", op.id()), (key, &duration(seconds))],
        ))
    };
    let found = operations(resource).find(|op| matches(op, advised));
    if advised.interval_s > 0 {
        let Some(op) = found else {
            let text = format!("{id} has no {name}, so {}", advised.if_missing?);
            return Some(problem(text, add()));
        };
        if let Some(harm) = advised.if_missing
            && first_with(interval_s(op)) != Some(op)
        {
            let text = format!("the {name} of {id} has the interval of another one, so {harm}");
            return Some(problem(text, change(op, "interval", free_s)));
        }
    }
    let (least_s, harm) = advised.least;
    let timeout_s = timeout_s(cib, found).filter(|seconds| *seconds < least_s)?;
    Some(problem(
        format!("the {name} of {id} has a time-out of only {timeout_s} s, so {harm}"),
        found.map_or_else(add, |op| change(op, "timeout", advised.timeout_s)),
    ))
}

/// The repair overrides a default, because other resources may rely on that.
fn failure_timeout<'a>(graph: &Graph<'a>, resource: &'a Element) -> Option<Problem> {
    let (name, longest_s) = (FAILURE_TIMEOUT.names[0], table::longest_action_s(graph.cib));
    let (found, owner) = cib::meta(graph.cib, resource, name)?;
    let found_s = table::expires_within(found, longest_s)?;
    let owner = owner.unwrap_or_else(|| graph.top(resource));
    Some(problem(
        format!(
            "with {name}={found_s}s, a failure of {} can expire during an action of {longest_s} s, \
             and Pacemaker shows a dead service as started",
            owner.id()
        ),
        commands::meta(
            Some(owner),
            name,
            &duration(table::failure_timeout_s(longest_s)),
        ),
    ))
}
