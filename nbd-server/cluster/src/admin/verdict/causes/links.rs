//! The causes for nodes that do not answer, and for missing connections between nodes.

use std::collections::BTreeSet;

use crate::admin::Problem;
use replicator::status::ailment::Ailment;

use crate::admin::quorums::quorum_of;
use crate::admin::verdict::Urgency;
use crate::admin::verdict::cluster_view::{ClusterView, ailment, is_connected, outsider, peer};
use crate::admin::verdict::words::after;
use crate::admin::{
    Advice, Code, Connection, Role, Severity, Silence, SilenceKind, Status, repairs,
};
use crate::config::{Node, NodeRole};

pub(super) fn find(cluster: &ClusterView<'_>, primary: Option<&str>) -> Vec<Problem> {
    // With wrong addresses, nodes that run seem to be down or cut off.
    let misaddressed = Vec::from_iter(cluster.names().filter_map(|n| wrong_addresses(cluster, n)));
    if !misaddressed.is_empty() {
        return misaddressed;
    }
    let mut causes = Vec::from_iter(cluster.reports().filter_map(|r| isolated(cluster, r)));
    for (index, node) in cluster.nodes().enumerate() {
        let name = node.name.as_str();
        causes.extend(match cluster.silence(name) {
            Some(silence) if cluster.is_away(name) => Some(away(cluster, primary, node, silence)),
            Some(silence) if cluster.views(name).all(is_connected) => {
                Some(mute(cluster, name, silence))
            }
            _ => None,
        });
        causes.extend(moved(cluster, name));
        for other in cluster.nodes().skip(index + 1) {
            causes.extend(disconnected(cluster, node, other));
            causes.extend(disconnected(cluster, other, node));
            causes.extend(cut(cluster, node, other));
        }
    }
    causes
}

/// Whether a node has lost paths only to one peer, which has lost paths to others too. The fault is
/// then at that peer.
pub(super) fn is_other_end(cluster: &ClusterView<'_>, cause: &Problem) -> bool {
    let lost = |name: &str| {
        let report = cluster
            .report(name)
            .filter(|report| report.has(Code::PathLost));
        let paths = report.into_iter().flat_map(|report| &report.paths);
        let lost = paths.filter(|path| path.has_worked && path.state.is_fault());
        BTreeSet::from_iter(lost.map(|path| &*path.peer))
    };
    let node = cause.node.as_deref().filter(|_| cause.is(Code::PathLost));
    node.is_some_and(|node| match Vec::from_iter(lost(node))[..] {
        [peer] => lost(peer).len() > 1 && lost(peer).contains(node),
        _ => false,
    })
}

/// A host that has reached another node than the one that it dialled or queried.
fn wrong_addresses(cluster: &ClusterView<'_>, host: &str) -> Option<Problem> {
    let report = cluster.report(host);
    let dialled = report.and_then(|report| report.diagnosis.as_ref()?.wrong_address.clone());
    let queried = cluster.names().find_map(|name| {
        let wrong = cluster.silence(name)?.wrong_address.as_ref()?;
        (wrong.host == host).then_some((name, &wrong.cause))
    });
    let text = dialled.or_else(|| Some(queried?.1.clone()))?;
    let quoted = queried.filter(|(_, own)| **own == text);
    let file = cluster.config.file.display();
    let edit = Advice::manual(host, format!("give each node its own address in {file}"));
    let cause = Problem {
        quoted_silence: quoted.map(|(name, _)| name.into()),
        ..Problem::cause(Code::Refused, None, Urgency::Absence, text).with([edit])
    };
    Some(cause.with(report.map(|_| repairs::adjust(cluster.config, host))))
}

/// A node that has only addresses which a connected peer does not know. That connection is the last.
fn moved(cluster: &ClusterView<'_>, name: &str) -> Option<Problem> {
    let own = &cluster.report(name)?.diagnosis.as_ref()?.addresses;
    let (other, known) = cluster.reports().find_map(|report| {
        let known = report.diagnosis.as_ref()?.peer_addresses.get(name)?;
        let is_unknown = !known.iter().any(|address| own.contains(address));
        is_unknown.then_some((&report.node, known.first()?))
    })?;
    let text = format!(
        "{name} has the address {}, but {other} knows it at {known}, so a new connection can fail",
        own.first()?
    );
    let file = cluster.config.file.display();
    let edit = format!("correct the wrong one of these addresses in {file}");
    let cause = Problem::cause(Code::OtherSettings, Some(name), Urgency::Fault, text);
    Some(cause.with([
        Advice::manual(name, edit),
        repairs::adjust_all(cluster.config, name),
    ]))
}

/// A node that reaches none of the others may be the one that is cut off.
fn isolated(cluster: &ClusterView<'_>, report: &Status) -> Option<Problem> {
    let is_lost = |name| cluster.is_silent(name, SilenceKind::NoAnswer);
    let mut peers = report.peers.iter();
    let (name, has_peers) = (report.node.as_str(), !report.peers.is_empty());
    let quorum = quorum_of(cluster.config, report);
    let is_only_voter = quorum.votes().all == 1 && quorum.is_voter(name);
    (has_peers && !is_only_voter && peers.all(|p| !is_connected(p) && is_lost(&p.name))).then(
        || {
            let text = format!("{name} reaches no other host, so these may be running without it");
            Problem::cause(Code::NotConnected, Some(name), Urgency::Absence, text).with([
                Advice::manual(name, "check this host's network and firewall"),
            ])
        },
    )
}

/// A node that no other node reaches.
fn away(
    cluster: &ClusterView<'_>,
    primary: Option<&str>,
    node: &Node,
    silence: &Silence,
) -> Problem {
    let (config, name) = (cluster.config, node.name.as_str());
    let cause = |code, text| Problem::cause(code, Some(name), Urgency::Absence, text);
    if silence.has_other_secret
        && !node.runs_repl_witness()
        && let Some(here) = &silence.asked_by
    {
        // Only a majority shows which secret is the one to keep.
        let steps = if cluster.is_locked_out() {
            repairs::share_secret(config, name, here)
        } else if cluster.reports().any(|report| report.quorum == Some(true)) {
            repairs::share_secret(config, here, name)
        } else {
            vec![Advice::manual(
                name,
                "find out which host has the old secret, and run replctl certs join --force there",
            )]
        };
        return cause(Code::Refused, silence.why.clone())
            .quoting_silence()
            .with(steps);
    }
    if silence.kind == SilenceKind::Refused && node.runs_repl_witness() && cluster.is_locked_out() {
        // An enrolment from here would give the witness the old certificates.
        let text = format!("{name} refuses this host too");
        return Problem::cause(Code::Refused, Some(name), Urgency::Passing, text);
    }
    if silence.kind == SilenceKind::Refused {
        let host = cluster
            .reports()
            .find(|report| report.role != Role::Witness);
        let step = match host.filter(|_| node.runs_repl_witness()) {
            Some(host) => repairs::enrol(config, primary.unwrap_or(&host.node), node),
            None => Advice::manual(
                name,
                "correct that, so that all hosts have the same config and secret",
            ),
        };
        let then = (!node.runs_repl_witness()).then(|| repairs::restart(node));
        return cause(Code::Refused, silence.why.clone())
            .quoting_silence()
            .with([step])
            .with(then);
    }
    if silence.kind == SilenceKind::OtherVolumes {
        let text = format!("{name} is down, and cannot start: it was created with other volumes");
        return cause(Code::StaleConfig, text).with(repairs::create_with_volumes(config, name));
    }
    if silence.kind == SilenceKind::NotCreated {
        let dir = node.data_dir.display();
        let text = format!("{name} is down, and cannot start: {dir} has no metadata");
        let mount = Advice::manual(name, "if its disk is only not mounted, mount it");
        return cause(Code::NotMounted, text).with([mount, repairs::create(config, name)]);
    }
    if let Some(first) = rejoins_before(cluster, primary, node) {
        let until = match cluster.is_witness(first) && cluster.is_away(first) {
            true => "runs and knows of the new history",
            false => "has rejoined",
        };
        let text = format!(
            "{name} is down; keep it off until {first} {until}, because together they could \
             serve the data from before the forced promotion"
        );
        return Problem::cause(Code::NodeDown, Some(name), Urgency::Passing, text);
    }
    let program = node.program();
    let (why, first) = match silence.kind {
        SilenceKind::NotListening => (
            format!("{program} is not running, or a firewall rejects it"),
            None,
        ),
        _ => (
            format!("its host is off or cut off, or {program} hangs"),
            Some(Advice::manual(
                name,
                "switch the host on, or repair its network",
            )),
        ),
    };
    // A new incarnation has no vote, so it helps only where the others have a majority.
    let anew = primary.filter(|_| !node.runs_repl_witness());
    cause(Code::NodeDown, format!("{name} is down: {why}"))
        .with(first)
        .with([repairs::start(node)])
        .with(anew.map(|_| repairs::create(config, name)))
}

/// After a forced promotion, returns the old node that has to rejoin before `node` is started.
fn rejoins_before<'a>(
    cluster: &ClusterView<'a>,
    primary: Option<&str>,
    node: &Node,
) -> Option<&'a str> {
    let primary = cluster.report(primary?)?;
    let is_old = |node: &&Node| {
        let why = outsider(primary, &node.name);
        matches!(why, Some(Ailment::LeftOut | Ailment::OtherHistory))
            && super::votes::withheld_for(cluster, &node.name).is_none()
    };
    let order = |n: &&Node| (cluster.is_away(&n.name), n.role != NodeRole::Witness);
    let first = cluster.nodes().filter(is_old).min_by_key(order)?;
    (is_old(&node) && first.name != node.name).then_some(&first.name)
}

/// A node that counts as connected, but accepts no new connection. So does a host without power,
/// until its connections time out.
fn mute(cluster: &ClusterView<'_>, name: &str, silence: &Silence) -> Problem {
    let text = format!("{name} has just gone down, or does not answer new connections: {silence}");
    let mut known = cluster.reports().filter_map(|r| r.diagnosis.as_ref());
    let step = match known.any(|it| it.peer_addresses.contains_key(name)) {
        true => "it runs with another config file, so compare its own address there",
        false => {
            "switch it on if it is off; otherwise check its firewall, address and certificates"
        }
    };
    Problem::cause(Code::Unreachable, Some(name), Urgency::Fault, text)
        .quoting_silence()
        .with([Advice::manual(name, step)])
}

/// Whether `node` refuses to connect to `other`, although both have the same history.
fn stands_alone<'a>(cluster: &ClusterView<'a>, node: &Node, other: &Node) -> Option<&'a Status> {
    let report = cluster.report(&node.name)?;
    let is_standalone = peer(report, &other.name)?.connection == Connection::StandAlone;
    (is_standalone && cluster.rift(&node.name, &other.name).is_none()).then_some(report)
}

fn disconnected(cluster: &ClusterView<'_>, node: &Node, other: &Node) -> Option<Problem> {
    stands_alone(cluster, node, other)?;
    let (name, other) = (node.name.as_str(), other.name.as_str());
    let (text, arguments) = (format!("connect it to {other}"), format!("connect {other}"));
    let step = Advice::replctl(cluster.config, name, text, &arguments);
    let text = format!("{name} is disconnected from {other}");
    Some(Problem::cause(Code::Standalone, None, Urgency::Absence, text).with([step]))
}

/// Two nodes that are not known to be down, and have no connection.
fn cut(cluster: &ClusterView<'_>, one: &Node, other: &Node) -> Option<Problem> {
    let (first, second) = (one.name.as_str(), other.name.as_str());
    let has_stopped = |name| {
        let ailment = cluster.report(name).and_then(ailment);
        cluster.is_away(name) || matches!(ailment, Some(Ailment::Failed | Ailment::Conflict))
    };
    let lacks_address = |name| {
        let mut findings = cluster
            .report(name)
            .into_iter()
            .flat_map(|report| &report.findings);
        findings.any(|own| own.is(Code::BadAddress) && own.severity != Severity::Notice)
    };
    let is_explained = lacks_address(first)
        || lacks_address(second)
        || has_stopped(first)
        || has_stopped(second)
        || cluster.rift(first, second).is_some()
        || stands_alone(cluster, one, other).is_some()
        || stands_alone(cluster, other, one).is_some();
    if is_explained || !cluster.is_cut(first, second) {
        return None;
    }
    let reason = |of, name| peer(cluster.report(of)?, name)?.connection_reason.clone();
    let why = reason(first, second).or(reason(second, first));
    let why = after(": ", &why.unwrap_or_default());
    if !cluster.is_complete() {
        let here = cluster.report(first).or(cluster.report(second))?;
        let name = if here.node == first { second } else { first };
        let text = format!("{name} is not connected to {}{why}", here.node);
        let cause = Problem::cause(Code::NotConnected, Some(name), Urgency::Absence, text);
        return Some(cause.with([repairs::ask_all(cluster.config, &here.node)]));
    }
    let step = |node: &Node, to: &str| {
        let text = format!("check the network and the firewall towards {to}");
        Advice::manual(&node.name, text)
    };
    let text = format!("{first} and {second} both run, but are not connected{why}");
    let cause = Problem::cause(Code::NotConnected, None, Urgency::Absence, text);
    Some(cause.with([step(one, second), step(other, first)]))
}
