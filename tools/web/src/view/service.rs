//! Renders the service that `replctl auto-failover` manages: where it runs, what it consists of,
//! and the buttons that move it.

use maud::{Markup, html};
use repl_base::ui::status::drill_line;
use repl_cluster::config::{Node, NodeRole, Service};
use repl_cluster::manager::admin::service::Phase;
use repl_cluster::manager::config::service::ServiceConfig;

use super::text::status_line;
use super::{Controls, name, primary, report, reports};
use crate::board::{Board, NodeInfo};

pub(super) fn part(board: &Board, infos: &[NodeInfo], controls: Option<Controls<'_>>) -> Markup {
    let Some(failover) = &board.config.failover else {
        return html! {};
    };
    let nodes = || std::iter::zip(&board.config.nodes, infos);
    let source = primary(infos).map(|status| &status.node);
    let targets = nodes().filter(|(node, info)| {
        node.role == NodeRole::Data && Some(&node.name) != source && report(info).is_some()
    });
    let counts_calls = board
        .config
        .service
        .iter()
        .any(|service| service.calls.is_some());
    html! {
        h2 { "Service" }
        (state(board, infos))
        (status_line(&drill_line(reports(infos))))
        @match (&board.config.service, &failover.service) {
            (Some(declared), _) => (parts(declared)),
            (None, Service::Unit(unit)) => dl { (entry("Unit", [unit])) },
            (None, Service::Command(command)) => dl { (entry("Command", [command.display()])) },
        }
        @if let Some(controls) = controls {
            @if board.node().role == NodeRole::Witness {
                p.quiet { "A witness may not move the service. Open the page on another node." }
            } @else {
                @for (node, _) in targets { (mover(node, controls, counts_calls)) }
            }
        }
    }
}

/// Renders the state on each host that has processes of the service.
fn state(board: &Board, infos: &[NodeInfo]) -> Markup {
    let hosts =
        std::iter::zip(&board.config.nodes, infos).filter(|(node, _)| node.role == NodeRole::Data);
    let hosts = Vec::from_iter(hosts.map(|(node, info)| {
        (
            node,
            info.disk
                .iter()
                .flatten()
                .find_map(|report| report.service.as_ref()),
        )
    }));
    let active = Vec::from_iter(hosts.iter().filter_map(
        |&(node, service)| match service?.phase? {
            Phase::Starting => Some(("warn", "Starts", node)),
            Phase::Stopping => Some(("warn", "Stops", node)),
            _ if service?.down => Some(("bad", "Does not answer", node)),
            Phase::Running => Some(("good", "Runs", node)),
            _ => None,
        },
    ));
    let is_known = hosts
        .iter()
        .all(|(_, service)| service.is_some_and(|s| s.phase.is_some()));
    let in_maintenance = hosts
        .iter()
        .any(|(_, service)| service.is_some_and(|s| s.maintenance));
    html! {
        div #service-state {
            @for (class, verb, node) in &active {
                p.service { span class={ "dot " (class) } {} span.name { (verb) " on " (name(&node.name)) } }
            }
            @for (count, service) in hosts.iter().filter_map(|(_, service)| (*service)?.calls.zip(*service)) {
                p #calls { (repl_base::ui::output::calls(count)) (repl_base::ui::output::recovery(service.recovers_calls, service.returning_calls)) }
            }
            @if in_maintenance { p.why { "In maintenance: a failed service is neither restarted nor moved." } }
            @if active.is_empty() {
                p.service {
                    span.dot.warn {}
                    span.name { @if is_known { "Stopped" } @else { "No host reports that it runs" } }
                }
            }
        }
    }
}

fn parts(declared: &ServiceConfig) -> Markup {
    let mounts = declared.mounts.iter();
    html! {
        dl {
            (entry("Address", &declared.addresses))
            (entry("Units", &declared.units))
        }
        details #settings {
            summary.quiet { "More settings" }
            dl {
                (entry("Mounts", mounts.clone().map(|m| format!("{} at {}", m.volume, m.point.display()))))
                (entry("Directories", mounts.flat_map(|m| &m.directories).map(|d| d.display())))
                (entry("Probe", declared.probe.iter().map(probe)))
                (entry("Gateway", declared.gateways()))
                (entry("Preferred", &declared.prefer))
            }
        }
    }
}

/// Omits the arguments of a command, because they may include a password.
fn probe(probe: &impl ToString) -> String {
    probe.to_string().split_whitespace().take(1).collect()
}

/// Renders a term with its values, or nothing if it has none.
fn entry(term: &str, values: impl IntoIterator<Item: ToString>) -> Markup {
    let values = Vec::from_iter(values.into_iter().map(|value| value.to_string()));
    html! {
        @if !values.is_empty() {
            dt { (term) }
            dd { @for (index, value) in values.iter().enumerate() { @if index > 0 { ", " } (name(value)) } }
        }
    }
}

/// The user must expand the warning to reach the button, so that a stray click moves nothing.
fn mover(to: &Node, controls: Controls<'_>, counts_calls: bool) -> Markup {
    let id = format!("move-{}", to.name);
    html! {
        details.move id=(id) {
            summary id={ (id) ":summary" } { "Move to " (name(&to.name)) "…" }
            form.act action="act" method="post" {
                p { "The service stops, and then starts on " (name(&to.name)) ". Calls in progress can be dropped." }
                input type="hidden" name="token" value=(controls.token);
                input type="hidden" name="node" value=(to.name);
                @if counts_calls {
                    button id={ (id) ":idle" } name="action" value="move-when-idle" { "Move when idle" }
                }
                button id={ (id) ":move" } name="action" value="move" { "Move now" }
            }
        }
    }
}
