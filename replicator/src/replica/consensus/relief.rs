//! Finds a peer that can take over from a Primary whose disks hang (D7).
//!
//! The nodes may share one disk, and an idle peer does not notice that it hangs. So each peer has
//! to prove that its disks answer: it writes its superblock, and journals and applies its records.

use arrayvec::ArrayVec;

use super::voter;
use crate::disk::Disk;
use crate::env::Env;
use crate::memory::Memory;
use crate::meta::config::Standing;
use crate::replica::common::configs::{Configs, most_voters};
use crate::replica::common::local::is_fenced;
use crate::replica::common::peer::{Feed, Peer};
use crate::replica::common::peers::Peers;
use crate::types::*;

/// How long the proof must hold. A shared disk that recovers answers some node first.
const GRACE_NS: u64 = 1_000_000_000;

/// One search, which lasts while clients wait for the Primary's disks.
#[derive(Debug)]
pub(crate) struct Relief {
    token: u64,
    /// The end of the log and the committed floor when the search began.
    tail: Seq,
    committed: Seq,
    /// The open connections that were asked for a write, and whether each has confirmed it.
    asked: ArrayVec<(ConnId, bool), NODES_MAX>,
    proven_since: Option<Time>,
}

impl Relief {
    pub(crate) fn new<M: Memory>(env: &mut Env<M>, disk: &Disk<M>) -> Self {
        Self {
            token: env.next_token(),
            tail: disk.log().tail().id.seq,
            committed: disk.committed(),
            asked: ArrayVec::new(),
            proven_since: None,
        }
    }

    pub(crate) fn on_answer(&mut self, conn: ConnId, token: u64) {
        for (asked, has_written) in &mut self.asked {
            *has_written |= (*asked, self.token) == (conn, token);
        }
    }

    /// Returns a node that could take over. The turns of the heartbeats serve as its timer.
    pub(crate) fn poll<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peers: &mut Peers,
    ) -> Option<NodeId> {
        self.asked.retain(|(conn, _)| peers.on(*conn).is_some());
        for conn in peers.conns() {
            if self.asked.iter().all(|(asked, _)| *asked != conn) {
                self.asked.push((conn, false));
                peers.send(env, conn, voter::fence_frame(disk, self.token, Epoch(0)));
            }
        }
        let (now, successor) = (env.now(), self.successor(env.now(), disk, peers));
        self.proven_since = successor.and(self.proven_since.or(Some(now)));
        let has_held = now.since(self.proven_since?) >= GRACE_NS;
        successor.filter(|_| has_held)
    }

    fn successor<M: Memory>(&self, now: Time, disk: &Disk<M>, peers: &Peers) -> Option<NodeId> {
        let configs = Configs::of(disk);
        let config = &configs.newest()?.config;
        let has_written = |peer: &&Peer| {
            let is_confirmed = |conn| self.asked.contains(&(conn, true));
            now < peer.quiet_at() && peer.conn().is_some_and(is_confirmed)
        };
        let working = |n: &Standing| peers.with_incarnation(n.incarnation).filter(has_written);
        // This node cannot store a promise. With two nodes, a confirmed stop replaces it (F3).
        if !most_voters(config, |n| working(n).is_some()) && !configs.is_one_of_two() {
            return None;
        }
        let is_fit = |peer: &&Peer| {
            // The next record of a loading feed would have to come from the disk that hangs.
            let has_log = peer.acked() >= self.tail || matches!(peer.feed(), Feed::Loading(_));
            let has_applied = peer.applied() >= self.committed.min(peer.acked());
            peer.keeps_up() && has_log && has_applied && !is_fenced(disk, peer.node())
        };
        let members = config.nodes.iter().filter(|n| n.member);
        members.filter_map(working).find(is_fit).map(Peer::node)
    }
}
