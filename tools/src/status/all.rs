//! Formats the output of `replctl status --all`: a row for each node, followed by remarks.

use std::collections::BTreeSet;

use nbd_server::admin::{
    Answer, Connection, DiskState, PeerStatus, Replication, Role, Status, Verdict,
};
use nbd_server::config::size;

use super::{
    Cell, Colour, aligned, bytes, cell, disk, health, integrity, paint, plain, resync, role,
    verification,
};

/// Formats the answers of all nodes, beginning with the verdict on the cluster.
pub(crate) fn all(
    resource: &str,
    verdict: &Verdict,
    answers: &[Answer<'_>],
    colour: bool,
) -> String {
    let verdict_health = paint(&health(verdict.health), 0, colour);
    let mut out = format!("{resource} is {verdict_health}: {}\n", verdict.text);
    let mut nodes = vec![
        [
            "NODE",
            "ROLE",
            "HEALTH",
            "DISK",
            "BEHIND",
            "NOT CONNECTED TO",
        ]
        .map(plain)
        .to_vec(),
    ];
    nodes.extend(answers.iter().map(|answer| node(answer, answers)));
    out.push_str(&aligned(&volumes(answers), colour));
    out.push_str(&aligned(&nodes, colour));

    let mut said = BTreeSet::new();
    for answer in answers {
        let remarks = match answer.said {
            Ok(status) => remarks(status, answers),
            Err(why) => unreachable_remarks(answer.node, why, answers),
        };
        // Print a remark only once, even if several nodes or the verdict have it.
        let is_reason = |text: &String| answer.said.is_ok_and(|s| s.health_reason == *text);
        let in_verdict = |text: &String| is_reason(text) && verdict.text.contains(text);
        let remarks = remarks.into_iter().filter(|text| !in_verdict(text));
        for text in remarks.filter(|text| said.insert(text.clone())) {
            // The error for an unreachable node already begins with its name.
            let begins = text.strip_prefix(answer.node);
            let named = begins.is_some_and(|rest| rest.starts_with(' '));
            let remarks = if named {
                String::new()
            } else {
                format!("{}: ", answer.node)
            };
            out.push_str(&format!("  {remarks}{text}\n"));
        }
    }
    out.push_str(&progress(answers));
    out
}

/// Returns a node's row. For a node that did not answer, the row uses its peers' view.
fn node(answer: &Answer<'_>, answers: &[Answer<'_>]) -> Vec<Cell> {
    let known = || views(answer.node, answers).map(|(_, peer)| peer);
    let behind = known().find_map(|peer| peer.behind_bytes.filter(|_| is_connected(peer)));
    let Ok(status) = answer.said else {
        let peer = known().find(|peer| is_connected(peer));
        return vec![
            plain(answer.node),
            peer.map_or_else(|| plain("?"), |peer| role(peer.role)),
            cell("no answer", Colour::Bad),
            peer.map_or_else(|| plain("?"), |peer| disk(peer.disk_state)),
            plain(behind.map_or_else(|| "?".to_owned(), bytes)),
            plain("?"),
        ];
    };
    let disks = status.volumes.iter().map(|volume| volume.disk_state);
    let worst = disks.min_by_key(|state| DiskState::ALL.iter().position(|s| s == state));
    let behind = match (status.role, behind) {
        (Role::Primary, _) => String::new(),
        (_, Some(behind)) => bytes(behind),
        (_, None) => "?".to_owned(),
    };
    let away = status.peers.iter();
    let away = away.filter(|peer| peer.connection != Connection::Connected);
    let away: Vec<_> = away.map(|peer| peer.name.as_str()).collect();
    vec![
        plain(answer.node),
        role(status.role),
        health(status.health),
        disk(worst.unwrap_or(DiskState::Diskless)),
        plain(behind),
        cell(away.join(", "), Colour::Warn),
    ]
}

/// Returns the other nodes' views of node `name`, the Primary's first.
fn views<'a>(
    name: &str,
    answers: &[Answer<'a>],
) -> impl Iterator<Item = (&'a str, &'a PeerStatus)> {
    let mut statuses: Vec<_> = answers.iter().filter_map(|a| a.said.ok()).collect();
    statuses.sort_by_key(|status| status.role != Role::Primary);
    let view = |status: &'a Status| {
        let peer = status.peers.iter().find(|peer| peer.name == name)?;
        Some((status.node.as_str(), peer))
    };
    let views: Vec<_> = statuses.into_iter().filter_map(view).collect();
    views.into_iter()
}

/// Returns whether the peer is connected. Only then is its reported state current.
fn is_connected(peer: &PeerStatus) -> bool {
    peer.connection == Connection::Connected
}

/// Returns the remarks about a node that answered.
fn remarks(status: &Status, answers: &[Answer<'_>]) -> Vec<String> {
    let texts = [status.health_reason.clone(), status.notice.clone()];
    let fenced = (status.fenced == Some(true)).then(|| "FENCED".to_owned());
    let texts = texts.into_iter().chain(fenced);
    // A missing connection to a node that is down needs no remark.
    let answers_here = |name: &str| answers.iter().any(|a| a.node == name && a.said.is_ok());
    let cut_off = status.peers.iter().filter(|peer| !is_connected(peer));
    let cut_off = cut_off.filter(|peer| answers_here(&peer.name));
    let cut_off = cut_off.filter_map(|peer| {
        let reason = peer.connection_reason.as_ref()?;
        Some(format!("no connection to {}: {reason}", peer.name))
    });
    texts
        .chain(integrity(&status.integrity))
        .filter(|text| !text.is_empty())
        .chain(cut_off)
        .collect()
}

/// Returns the remarks about a node that did not answer: the error, and its peers' views.
fn unreachable_remarks(name: &str, why: &str, answers: &[Answer<'_>]) -> Vec<String> {
    let say = |(node, peer): (&str, &PeerStatus)| {
        let reason = peer.connection_reason.as_deref();
        let reason = reason.map_or_else(String::new, |reason| format!(" ({reason})"));
        format!("{node} says {}{reason}", peer.connection)
    };
    let others = views(name, answers).map(say);
    [why.to_owned()].into_iter().chain(others).collect()
}

/// Returns the table of volumes, with the number of clients on each node.
fn volumes(answers: &[Answer<'_>]) -> Vec<Vec<Cell>> {
    let statuses = || answers.iter().filter_map(|answer| answer.said.ok());
    let mut rows = vec![["VOLUME", "SIZE", "CLIENTS"].map(plain).to_vec()];
    // Prefer the Primary, which has the newest sizes.
    let mut with = statuses().filter(|status| !status.volumes.is_empty());
    let first = with.clone().find(|status| status.role == Role::Primary);
    for volume in first
        .or_else(|| with.next())
        .iter()
        .flat_map(|s| &s.volumes)
    {
        let clients = statuses().filter_map(|status| {
            let mut same = status.volumes.iter().filter(|v| v.name == volume.name);
            let count = same.next()?.nbd_clients.filter(|count| *count > 0)?;
            Some(format!("{count} on {}", status.node))
        });
        let clients: Vec<_> = clients.collect();
        let clients = if clients.is_empty() {
            "none".to_owned()
        } else {
            clients.join(", ")
        };
        rows.push(vec![
            plain(&volume.name),
            plain(size::text(volume.size)),
            plain(clients),
        ]);
    }
    rows
}

/// Formats a progress bar for each running resync and verification.
fn progress(answers: &[Answer<'_>]) -> String {
    let mut out = String::new();
    let mut shown = BTreeSet::new();
    for status in answers.iter().filter_map(|answer| answer.said.ok()) {
        for peer in &status.peers {
            let (node, peer_name) = (status.node.as_str(), peer.name.as_str());
            let (from, to) = match peer.replication {
                Replication::SyncTarget => (peer_name, node),
                _ => (node, peer_name),
            };
            // Both source and target report the same resync.
            if peer.sync_left_bytes.is_some() && shown.insert((from, to)) {
                out.extend(resync(&format!("{to}: resync from {from}"), peer));
            }
        }
        out.extend(status.verify.running.as_ref().and_then(verification));
    }
    out
}
