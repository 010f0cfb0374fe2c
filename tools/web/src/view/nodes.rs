//! Renders a card for each node, with its role, its health, any advice, and its host's services.

use maud::{Markup, html};
use repl_cluster::admin::{Connection, DiskState, Health, Problem, Role, Status};
use repl_cluster::config::{Node, NodeRole};

use super::text::sentence;
use super::{Controls, is_new, name, primary, report};
use crate::board::{Board, NodeInfo};
use crate::facts::{Service, State};

pub(super) fn part(
    board: &Board,
    infos: &[NodeInfo],
    causes: &[Problem],
    controls: Option<Controls<'_>>,
) -> Markup {
    let seen = primary(infos);
    html! {
        h2 { "Nodes" }
        div.cards {
            @for (node, info) in board.config.nodes.iter().zip(infos) {
                (card(node, info, seen, causes, controls))
            }
        }
    }
}

fn card(
    node: &Node,
    info: &NodeInfo,
    seen: Option<&Status>,
    causes: &[Problem],
    controls: Option<Controls<'_>>,
) -> Markup {
    let own = report(info);
    let class = match own.map(|status| status.health) {
        _ if own.is_some_and(is_new) => "unknown",
        Some(Health::Ok) => "good",
        Some(Health::Degraded) => "warn",
        Some(Health::Down) => "bad",
        None if info.disk.is_none() => "unknown",
        None => "bad",
    };
    let is_primary = own.is_some_and(|status| status.role == Role::Primary);
    html! {
        article id={ "node-" (node.name) } class={ "node " (class) } {
            header {
                h3 { (name(&node.name)) }
                span class={ "role" @if is_primary { " primary" } } { (role(node, own)) }
                span class={ "mark " (class) } { (health(info)) }
            }
            @if let Some(report) = report(info) { (disk(report, causes)) }
            @if let Some(Err(why)) = &info.disk {
                (reason(&node.name, &why.to_string(), causes))
                @if seen.is_some_and(|status| is_reached(status, node)) {
                    p.facts { "The Primary is connected to this node. Check the network between this node and the host that serves this page." }
                }
            }
            (services(node, info, is_primary, controls))
        }
    }
}

fn role(node: &Node, own: Option<&Status>) -> &'static str {
    match own {
        Some(status) => status.role.as_str(),
        None if node.role == NodeRole::Witness => Role::Witness.as_str(),
        None => "",
    }
}

fn health(info: &NodeInfo) -> &'static str {
    match &info.disk {
        None => "connecting",
        Some(Err(_)) => "no answer",
        Some(Ok(status)) if is_new(status) => "new",
        Some(Ok(status)) => status.health.as_str(),
    }
}

/// Renders why a node is not `ok`. The text is folded if the banner already has the causes.
fn reason(node: &str, text: &str, causes: &[Problem]) -> Markup {
    html! {
        @if causes.is_empty() {
            p.why { (sentence(text)) }
        } @else {
            details id={ "reason-" (node) } { summary.quiet { "Details" } p.why { (sentence(text)) } }
        }
    }
}

/// Renders a node's health reason, its notices, and the state of its volumes.
fn disk(status: &Status, causes: &[Problem]) -> Markup {
    let volumes = &status.volumes;
    let all = volumes.first().map(|first| first.disk_state);
    let all = all.filter(|state| volumes.iter().all(|volume| volume.disk_state == *state));
    html! {
        @if !status.health_reason.is_empty() { (reason(&status.node, &status.health_reason, causes)) }
        @for notice in status.notices_beside(causes) { p.why { (sentence(&notice)) } }
        p.facts {
            @if status.role == Role::Witness {
                span { "Votes, and has no copy" }
            } @else if is_new(status) {
                span { "Empty" }
            } @else if let Some(state) = all {
                span class=(disk_class(state)) { (state.as_str()) }
            } @else {
                @for volume in volumes {
                    span class=(disk_class(volume.disk_state)) { (name(&volume.name)) " " (volume.disk_state.as_str()) } " "
                }
            }
            @if status.fenced == Some(true) { span.bad { "fenced" } }
            @if status.suspended.as_str() != "no" { span.bad { "I/O suspended (" (status.suspended.as_str()) ")" } }
            span.version { "version " (name(&status.version)) }
        }
    }
}

pub(super) fn disk_class(state: DiskState) -> &'static str {
    match state {
        DiskState::UpToDate => "fact good",
        DiskState::Inconsistent | DiskState::Failed => "fact bad",
        DiskState::Outdated | DiskState::Consistent => "fact warn",
        DiskState::DUnknown | DiskState::Diskless => "fact",
    }
}

/// Whether the Primary is connected to a node.
fn is_reached(primary: &Status, node: &Node) -> bool {
    let mut peers = primary.peers.iter();
    peers.any(|peer| peer.name == node.name && peer.connection == Connection::Connected)
}

fn services(
    node: &Node,
    info: &NodeInfo,
    is_primary: bool,
    controls: Option<Controls<'_>>,
) -> Markup {
    match &info.host {
        None => html! {},
        // The advice to start the web server would mislead while the whole host is off.
        Some(Err(_)) if matches!(info.disk, Some(Err(_))) => html! {},
        Some(Err(why)) => html! { p.quiet { "Service status unavailable: " (sentence(why)) } },
        Some(Ok(facts)) => html! {
            @if !facts.services.is_empty() {
                ul.services id={ "services-" (node.name) } {
                    @for service in &facts.services { li { (row(node, service, is_primary, controls)) } }
                }
            }
        },
    }
}

/// Renders one service. The user must expand the row to reach its buttons, so that a stray click
/// cannot stop the service.
fn row(node: &Node, service: &Service, is_primary: bool, controls: Option<Controls<'_>>) -> Markup {
    let class = match service.state {
        State::Runs => "good",
        // Most services run only on the Primary, so a stopped service is normal elsewhere.
        State::Stopped if !is_primary => "quiet",
        State::Stopped | State::Changes => "warn",
        State::Failed => "bad",
        State::Unknown => "unknown",
    };
    let text = html! {
        span class={ "dot " (class) } {}
        span.name { (name(&service.name)) }
        span.state { (name(&service.detail)) @if let Some(seconds) = service.seconds { ", " (age(seconds)) } }
    };
    let Some(controls) = controls.filter(|_| !service.actions.is_empty()) else {
        return html! { div.service { (text) } };
    };
    let id = format!("service-{}-{}", node.name, service.name);
    html! {
        details id=(id) {
            summary.service id={ (id) ":summary" } { (text) }
            form.act action="act" method="post" {
                input type="hidden" name="token" value=(controls.token);
                input type="hidden" name="node" value=(node.name);
                input type="hidden" name="service" value=(service.name);
                @for action in &service.actions {
                    // The id keeps an update from turning a focused button into another action.
                    button id={ (id) ":" (action.word()) } name="action" value=(action.word()) { (action.word()) }
                }
            }
        }
    }
}

/// Formats how long a state has lasted. The text is coarse, so that it changes at most once a
/// minute.
fn age(seconds: u64) -> String {
    match seconds {
        0..60 => "for less than a minute".to_owned(),
        60..3600 => format!("for {} min", seconds / 60),
        3600..172_800 => format!("for {} h", seconds / 3600),
        _ => format!("for {} days", seconds / 86_400),
    }
}
