//! Renders the disk section: volumes, attached clients, replication, backups and verifications.

use maud::{Markup, html};
use repl_base::ui::status::backup_line;
use repl_cluster::admin::file_system::FileSystem;
use repl_cluster::admin::{Connection, DiskState, PeerStatus, Replication, Status, VerifyStatus};
use repl_cluster::config::size;

use super::nodes::disk_class;
use super::text::status_line;
use super::{is_new, name, primary, report, reports, time};
use crate::board::{Board, NodeInfo};

pub(super) fn part(board: &Board, infos: &[NodeInfo]) -> Markup {
    let seen = primary(infos);
    // Without a Primary, take the volumes from any data node. A witness has none.
    let told = seen.or_else(|| {
        infos
            .iter()
            .filter_map(report)
            .find(|status| !status.volumes.is_empty())
    });
    html! {
        h2 { "Disk" }
        @match told {
            None => p.quiet { "No node answers." },
            Some(told) => {
                (volumes(told, seen.is_some(), board, infos))
                @if let Some(primary) = seen { (replication(primary)) }
                (status_line(&backup_line(reports(infos))))
                (verification(&told.verify, infos))
            }
        }
    }
}

fn volumes(told: &Status, is_primary: bool, board: &Board, infos: &[NodeInfo]) -> Markup {
    let mut nodes = board.config.nodes.iter().zip(infos);
    let host = nodes
        .find(|(node, _)| node.name == told.node)
        .and_then(|(_, info)| info.host.as_ref()?.as_ref().ok());
    let attached = host.map_or(&[][..], |facts| &facts.attached);
    html! {
        ul.volumes {
            @for volume in &told.volumes {
                li {
                    span.name { (name(&volume.name)) }
                    span { (size::text(volume.size)) }
                    span.attached {
                        @match volume.nbd_clients.filter(|_| is_primary) {
                            None | Some(0) => "no clients",
                            Some(1) => { "1 client on " (name(&told.node)) }
                            Some(count) => { (count) " clients on " (name(&told.node)) }
                        }
                        @for attached in attached.iter().filter(|attached| attached.volume == volume.name) {
                            @match attached.mounted.first() {
                                Some(place) => span title=(attached.device) { ", mounted at " (name(place)) },
                                None => { ": " (attached.device) }
                            }
                            @if attached.mounted.len() > 1 { " and " (attached.mounted.len() - 1) " more" }
                        }
                    }
                    (copies(&volume.name, infos))
                    (usage(&volume.name, infos))
                }
            }
        }
    }
}

/// Renders the use of each file system that is mounted from a volume, on any host.
fn usage(volume: &str, infos: &[NodeInfo]) -> Markup {
    let all = reports(infos)
        .flat_map(|report| &report.file_systems)
        .flatten();
    let mounted = Vec::from_iter(all.filter(|used| used.volume == volume));
    let class = |percent| match percent {
        FileSystem::FULL_PERCENT.. => "bad",
        FileSystem::FILLING_PERCENT..FileSystem::FULL_PERCENT => "warn",
        _ => "quiet",
    };
    html! {
        @for used in &mounted {
            span class={ "usage " (class(used.percent())) } {
                (bar("use", used.percent().into()))
                @if mounted.len() > 1 { (name(&used.mount_point)) ": " }
                span.word { (size::text(used.used_bytes)) " used (" (used.bytes_percent()) "%)," } " "
                span.word { (size::text(used.available_bytes)) " free" }
                @if used.inodes_percent() > used.bytes_percent() { ", " (used.inodes_percent()) "% of the inodes used" }
            }
        }
    }
}

/// Renders the disk states of a volume's copies, each with the nodes that are in that state.
fn copies(volume: &str, infos: &[NodeInfo]) -> Markup {
    let copy = |own: &'_ Status| {
        own.volumes
            .iter()
            .find(|copy| copy.name == volume)
            .map(|copy| copy.disk_state)
    };
    let copies: Vec<_> = infos
        .iter()
        .filter_map(report)
        .filter(|own| !is_new(own))
        .filter_map(|own| Some((copy(own)?, &own.node)))
        .collect();
    let states = DiskState::ALL
        .iter()
        .rev()
        .filter(|state| copies.iter().any(|(other, _)| other == *state));
    html! {
        span.copies {
            @for state in states {
                span.copy {
                    span class=(disk_class(*state)) { (state.as_str()) }
                    " on "
                    @for (index, (_, node)) in copies.iter().filter(|(other, _)| other == state).enumerate() {
                        @if index > 0 { ", " }
                        (name(node))
                    }
                }
            }
        }
    }
}

/// Renders the replication state of each of the Primary's peers.
fn replication(primary: &Status) -> Markup {
    html! {
        ul.links {
            @for peer in &primary.peers {
                li id={ "link-" (peer.name) } { (link(primary, peer)) }
            }
        }
    }
}

fn link(primary: &Status, peer: &PeerStatus) -> Markup {
    let class = match (peer.connection, peer.replication) {
        (Connection::Connected, Replication::Established) => "good",
        (Connection::Connected, _) => "warn",
        _ => "bad",
    };
    html! {
        span class={ "dot " (class) } {}
        span.name { (name(&primary.node)) " → " (name(&peer.name)) }
        span.state {
            (peer.connection.as_str())
            @if peer.connection == Connection::Connected {
                ", " (peer.replication.as_str())
                @if let Some(behind) = peer.behind_bytes.filter(|bytes| *bytes > 0) { ", " span.word { (size::text(behind)) " behind" } }
            }
            @if let Some(reason) = &peer.connection_reason { ": " (name(reason)) }
        }
        @if let Some(left) = peer.sync_left_bytes { (resync(peer, left)) }
    }
}

fn resync(peer: &PeerStatus, left: u64) -> Markup {
    let percent = peer.sync_percent.unwrap_or(0.0);
    html! {
        (bar("resync", percent))
        span.progress {
            "resync " (format!("{percent:.1}%")) ", " span.word { (size::text(left)) " left" }
            @if let Some(pace) = peer.sync_bytes_per_second { ", " span.word { (size::text(pace)) " per second" } }
            @if let Some(s) = peer.sync_seconds_left { ", " (format!("{}:{:02}:{:02}", s / 3600, s / 60 % 60, s % 60)) " to go" }
        }
    }
}

fn bar(what: &str, percent: f64) -> Markup {
    html! { progress max="100" value=(format!("{percent:.1}")) aria-label=(what) {} }
}

fn verification(told: &VerifyStatus, infos: &[NodeInfo]) -> Markup {
    // Only the node that runs a verification reports its progress.
    let running = infos
        .iter()
        .filter_map(report)
        .filter_map(|status| status.verify.running.as_ref());
    let running = running.max_by_key(|run| run.percent.is_some());
    html! {
        div.verify {
            @if let Some(run) = running {
                p {
                    (name(&run.by)) " is verifying all copies"
                    @if let (Some(percent), Some(left)) = (run.percent, run.left_bytes) {
                        ": " (format!("{percent:.1}%")) ", " (size::text(left)) " left"
                        (bar("verification", percent))
                    }
                }
            }
            @match (&told.last, &told.last_clean) {
                (Some(last), _) if last.counts.left_blocks > 0 => p.why {
                    "The verification at " (time(&last.ended)) " left " (last.counts.left_blocks)
                    " damaged or differing blocks. To repair them, run " code { "replctl verify " span.word { "--repair" } }
                },
                (_, Some(at)) => p.quiet { "Last verified " (time(at)) ": all copies are intact and identical." },
                _ => p.quiet { "No full verification has run yet." },
            }
        }
    }
}
