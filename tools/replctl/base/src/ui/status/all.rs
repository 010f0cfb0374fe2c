//! Formats the output of `replctl status --all`: a row for each node, followed by remarks.

use std::collections::BTreeSet;

use repl_cluster::admin::primary::primary_among;
use repl_cluster::admin::{
    Connection, DiskState, Judgement, PeerStatus, Problem, Replication, Role, Status,
};
use repl_cluster::config::size;

use super::{
    Cell, Colour, aligned, bytes, cell, disk, headings, health, integrity, paragraphs, plain,
    resync, role, verification,
};

/// A node, and its report or the reason why there is none.
pub struct Asked<'a> {
    pub node: &'a str,
    pub said: Result<&'a Status, &'a str>,
}

/// Formats the answers of all nodes, beginning with the verdict on the cluster.
pub fn all(resource: &str, verdict: &Judgement, answers: &[Asked<'_>], colour: bool) -> String {
    let mut out = super::headline(resource, verdict, colour);
    out.push_str(&paragraphs(&verdict.causes, colour));
    out.push_str(&aligned(&volumes(answers), colour));
    let reports = answers.iter().filter_map(|answer| answer.said.ok());
    out.push_str(&super::mounts::table(reports.clone(), colour));
    out.push_str(&super::undo::table(reports.clone(), colour));
    out.push_str(&super::paths::table(reports, colour));
    out.push_str(&nodes(answers, colour));

    out.push_str(&remark_lines(verdict, answers, |_| true));
    let reports = answers.iter().filter_map(|answer| answer.said.ok());
    out.push_str(&super::contested_writers(reports.clone()));
    out.push_str(&super::served::calls(reports.clone()));
    out.push_str(&super::served::line(reports.clone()));
    out.push_str(&super::served::drill(reports.clone()));
    out.push_str(&super::backup::line(reports));
    out.push_str(&progress(answers));
    out
}

/// Formats the table of the nodes.
pub(super) fn nodes(answers: &[Asked<'_>], colour: bool) -> String {
    let mut rows = headings("NODE,ROLE,HEALTH,DISK,BEHIND,NOT CONNECTED TO");
    rows.extend(answers.iter().map(|answer| node(answer, answers)));
    aligned(&rows, colour)
}

/// Formats the remarks about the chosen nodes.
pub(super) fn remark_lines(
    verdict: &Judgement,
    answers: &[Asked<'_>],
    is_chosen: impl Fn(&Asked<'_>) -> bool,
) -> String {
    let mut out = String::new();
    let mut said = BTreeSet::new();
    for answer in answers.iter().filter(|answer| is_chosen(answer)) {
        let remarks = match answer.said {
            Ok(status) => remarks(status, &verdict.causes),
            // The errors blame the other side, and the causes have the right steps.
            Err(_) if verdict.is_locked_out => Vec::new(),
            Err(why) => unreachable_remarks(answer.node, why, answers, &verdict.causes),
        };
        // Several nodes can have the same remark.
        for text in remarks.into_iter().filter(|text| said.insert(text.clone())) {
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
    out
}

/// Returns a node's row. For a node that did not answer, the row uses its peers' view.
fn node(answer: &Asked<'_>, answers: &[Asked<'_>]) -> Vec<Cell> {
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
fn views<'a>(name: &str, answers: &[Asked<'a>]) -> impl Iterator<Item = (&'a str, &'a PeerStatus)> {
    let mut statuses: Vec<_> = answers.iter().filter_map(|a| a.said.ok()).collect();
    let primary = primary_among(statuses.iter().copied(), |status| status);
    statuses.sort_by_key(|status| primary.is_none_or(|primary| primary.node != status.node));
    let view = |status: &'a Status| {
        let peer = status.peers.iter().find(|peer| peer.name == name)?;
        Some((status.node.as_str(), peer))
    };
    let views: Vec<_> = statuses.into_iter().filter_map(view).collect();
    views.into_iter()
}

/// Returns whether the peer is connected. Only then is its reported state current.
pub(super) fn is_connected(peer: &PeerStatus) -> bool {
    peer.connection == Connection::Connected
}

/// Returns the remarks about a node that answered.
fn remarks(report: &Status, causes: &[Problem]) -> Vec<String> {
    let texts = report.notices_beside(causes).into_iter();
    let texts = texts.chain(integrity(&report.integrity));
    texts.filter(|text| !text.is_empty()).collect()
}

/// Returns the remarks about a node that did not answer: the error, and its peers' views.
fn unreachable_remarks(
    name: &str,
    why: &str,
    answers: &[Asked<'_>],
    causes: &[Problem],
) -> Vec<String> {
    let say = |(node, peer): (&str, &PeerStatus)| {
        let reason = peer.connection_reason.as_deref();
        let reason = reason.map_or_else(String::new, |reason| format!(" ({reason})"));
        format!("{node} says {}{reason}", peer.connection)
    };
    let others = views(name, answers).map(say);
    let is_quoted = causes
        .iter()
        .any(|c| c.quoted_silence.as_deref() == Some(name));
    let error = (!is_quoted).then(|| why.to_owned());
    error.into_iter().chain(others).collect()
}

/// Returns the table of volumes, with the number of clients on each node.
pub(super) fn volumes(answers: &[Asked<'_>]) -> Vec<Vec<Cell>> {
    let statuses = || answers.iter().filter_map(|answer| answer.said.ok());
    let mut rows = headings("VOLUME,SIZE,CLIENTS");
    // Prefer the Primary, which has the newest sizes.
    let mut with = statuses().filter(|status| !status.volumes.is_empty());
    let first = primary_among(with.clone(), |status| status);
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
pub(super) fn progress(answers: &[Asked<'_>]) -> String {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the reports of the Secondary pbx-b and the Primary pbx-a. Both are connected to pbx-c.
    fn reports() -> [Status; 2] {
        [("pbx-b", Role::Secondary), ("pbx-a", Role::Primary)].map(|(node, role)| {
            let mut status = repl_testing::example_status();
            (status.node, status.role) = (node.into(), role);
            status.peers[1].connection = Connection::Connected;
            status
        })
    }

    fn asked(reports: &[Status]) -> Vec<Asked<'_>> {
        reports
            .iter()
            .map(|report| Asked {
                node: &report.node,
                said: Ok(report),
            })
            .collect()
    }

    fn texts(row: &[Cell]) -> Vec<&str> {
        row.iter().map(|cell| &*cell.text).collect()
    }

    #[test]
    fn a_row_shows_the_worst_volume() {
        let mut reports = reports();
        for state in [DiskState::Inconsistent, DiskState::Outdated] {
            repl_testing::add_volume(&mut reports[0], state);
        }
        let answers = asked(&reports);
        assert_eq!(node(&answers[0], &answers)[3].text, "Inconsistent");
    }

    #[test]
    fn a_silent_node_is_shown_as_the_primary_sees_it_while_they_are_connected() {
        let mut reports = reports();
        for (report, state, bytes) in [(0, DiskState::Outdated, 1), (1, DiskState::UpToDate, 2)] {
            let peer = &mut reports[report].peers[1];
            (peer.disk_state, peer.behind_bytes) = (state, Some(bytes));
        }
        let silent = Asked {
            node: "pbx-c",
            said: Err("late"),
        };
        assert_eq!(
            texts(&node(&silent, &asked(&reports)))[3..5],
            ["UpToDate", "2 B"]
        );
        reports[1].peers[1].connection = Connection::Connecting;
        assert_eq!(
            texts(&node(&silent, &asked(&reports)))[3..5],
            ["Outdated", "1 B"]
        );
    }

    #[test]
    fn sizes_come_from_the_primary_and_clients_from_each_node_and_volume() {
        let mut reports = reports();
        repl_testing::add_volume(&mut reports[1], DiskState::UpToDate);
        reports[1].volumes[0].size = 9 << 30;
        reports[1].volumes[1].nbd_clients = Some(0);
        let rows = volumes(&asked(&reports));
        assert_eq!(texts(&rows[1]), ["db", "9 GiB", "1 on pbx-b, 1 on pbx-a"]);
        assert_eq!(texts(&rows[2]), ["rec", "8 GiB", "none"]);
    }

    #[test]
    fn a_resync_that_both_ends_report_has_one_bar() {
        let mut reports = reports();
        for (report, name, replication) in [
            (0, "pbx-a", Replication::SyncTarget),
            (1, "pbx-b", Replication::SyncSource),
        ] {
            let peer = &mut reports[report].peers[0];
            (peer.name, peer.replication, peer.sync_left_bytes) =
                (name.into(), replication, Some(1));
        }
        let text = progress(&asked(&reports));
        assert!(
            text.starts_with("  pbx-b: resync from pbx-a") && text.lines().count() == 1,
            "{text}"
        );
    }
}
