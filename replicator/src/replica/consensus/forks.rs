//! The old history's answer to a forced promotion (D6).
//!
//! A node records durably that a voter of its history was promoted by force. A witness then
//! withholds its vote, so that it forms no majority with an old data node. A data node reports
//! itself as Outdated, so that only an operator promotes it.

use super::voter;
use crate::disk::{Disk, Version};
use crate::env::Env;
use crate::io::AdminError;
use crate::memory::Memory;
use crate::meta::cautions::{Cautions, HistoryTag, KnownFork};
use crate::meta::config::Standing;
use crate::replica::common::peer::{Exclusion, Peer};
use crate::replica::common::peers::Peers;
use crate::types::*;
use crate::wire::frame::{Report, Stance, VoteNote};

/// The position in this node's config of a peer that has left the history, if the history relied
/// on that peer. A node that an operator has dropped may be forced without any effect on the others.
pub(crate) fn entry_of_forced<M: Memory>(disk: &Disk<M>, report: &Report) -> Option<u8> {
    let is_forced = |n: &Standing| n.incarnation == report.incarnation && (n.counts() || n.stopped);
    let entry = disk.log().config()?.config.nodes.iter().position(is_forced);
    entry.map(|entry| u8::try_from(entry).expect("a config has at most eight nodes"))
}

/// Records the forced promotion of the node at `entry`, unless a fork is recorded already or an
/// operator has dismissed this one. Returns whether it was recorded.
pub(crate) fn record<M: Memory>(disk: &mut Disk<M>, entry: u8, history: HistoryId) -> bool {
    let (history, known) = (HistoryTag::of(history), disk.superblock().cautions.fork);
    if known.is_some_and(|known| !known.is_dismissed || known.history == history) {
        return false;
    }
    let fork = KnownFork {
        history,
        entry,
        is_dismissed: false,
    };
    disk.update_superblock(|sb| sb.cautions.fork = Some(fork));
    true
}

/// On a data node, forgets the fork: this history has a Primary again, or the forced node is back.
pub(crate) fn forget<M: Memory>(env: &Env<M>, disk: &mut Disk<M>) {
    if !env.is_witness() && disk.superblock().cautions.fork.is_some() {
        disk.update_superblock(|sb| sb.cautions.fork = None);
    }
}

/// The forced node that `cautions` name. A node that has left the config file cannot be named, so
/// this node stands in for it.
pub(crate) fn forced_node<M: Memory>(
    env: &Env<M>,
    disk: &Disk<M>,
    cautions: &Cautions,
) -> Option<NodeId> {
    let entry = usize::from(cautions.superseding_fork()?.entry);
    let standing = disk.log().config().and_then(|c| c.config.nodes.get(entry));
    let node = standing.and_then(|standing| env.node_named(&standing.name));
    Some(node.unwrap_or(env.me()))
}

/// Handles an operator's decision to keep this witness's history. Returns the superblock version
/// that makes it durable.
pub(crate) fn restore_vote<M: Memory>(
    env: &mut Env<M>,
    disk: &mut Disk<M>,
    peers: &Peers,
) -> Result<Version, AdminError> {
    if !env.is_witness() {
        let text = "only a witness withholds its vote: run this on the witness's machine";
        return Err(AdminError::Failed(text.into()));
    }
    let Some(fork) = disk.superblock().cautions.superseding_fork() else {
        return Ok(disk.schedule_superblock_write());
    };
    if let Some(forced) = peers.iter().find(|peer| peer.serves_other_history()) {
        let name = env.name(forced.node());
        return Err(AdminError::OtherPrimary(message!(
            "{name} serves the forced history, so two hosts would serve: first stop the service \
             and repld on {name}"
        )));
    }
    if !may_have_old_host(env, disk, peers, fork) {
        let text = "no host has the old history any more, so nothing was changed";
        return Err(AdminError::NoData(message!([AskDataNode], "{text}")));
    }
    env.warn("an operator keeps the old history: this witness votes again");
    let is_dismissed = true;
    Ok(disk.update_superblock(|sb| {
        sb.cautions.fork = Some(KnownFork {
            is_dismissed,
            ..fork
        });
    }))
}

/// Whether a data node may still have this witness's history. Only a connected one can show that
/// it has not.
fn may_have_old_host<M: Memory>(
    env: &Env<M>,
    disk: &Disk<M>,
    peers: &Peers,
    fork: KnownFork,
) -> bool {
    let may_have_it = |standing: &Standing| match env.node_named(&standing.name) {
        Some(node) if env.config().is_witness(node) => false,
        node => {
            let peer = node.and_then(|node| peers.get(node));
            let report = peer.and_then(Peer::any_report);
            report.is_none_or(|r| {
                r.incarnation == standing.incarnation && r.history == disk.superblock().history
            })
        }
    };
    let config = disk.log().config().map(|at| &at.config);
    let mut nodes = config.iter().flat_map(|c| &c.nodes).enumerate();
    nodes.any(|(entry, standing)| entry != usize::from(fork.entry) && may_have_it(standing))
}

/// Sends this node's stance to each peer that needs it and has an older one. All peers need a
/// witness's stance. A data node's matters only in another history, where no report reaches.
pub(crate) fn announce<M: Memory>(
    env: &mut Env<M>,
    disk: &Disk<M>,
    peers: &mut Peers,
    stance: Stance,
    lease_left_ms: u32,
) {
    let is_witness = env.is_witness();
    let needs_it = |peer: &&mut Peer| {
        is_witness
            || matches!(
                peer.exclusion(),
                Some(Exclusion::History | Exclusion::Resource)
            )
    };
    for peer in peers.iter_mut().filter(needs_it) {
        if peer.tell_stance(stance) {
            let note = VoteNote::Stance {
                stance,
                lease_left_ms,
            };
            voter::send_note(env, disk, peer, note);
        }
    }
}
