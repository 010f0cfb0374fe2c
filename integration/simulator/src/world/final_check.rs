//! The end of a run: ends all faults, and checks that the cluster recovers completely.

use replicator::io::*;
use replicator::meta::config::majority;
use replicator::view::PeerView;

use super::cluster::Cluster;
use crate::checks::{blocks, limits, stalls, stores, verify};
use crate::model::client::Outcome;
use crate::model::clock::{MS, SECOND};
use crate::model::disk::Disk;
use crate::model::events::Event;
use crate::model::ids::node_id;
use crate::model::node::Node;

impl Cluster {
    /// Runs the final check.
    ///
    /// First, a restored majority must make progress by itself. Then all nodes are restored, one is
    /// promoted, all requests must end and all nodes must catch up. Finally, all stores are drained
    /// and compared with the log. An unrecoverable cluster is not checked.
    pub(crate) fn conclude(&mut self) {
        self.owners.rewind = false;
        self.check_final_points();
        if !self.is_unrecoverable() {
            self.check_majority_makes_progress();
        }
        self.restore(&self.all());
        self.restore(&self.all());
        if self.is_unrecoverable() {
            return;
        }
        self.check_histories_are_separate();
        self.check_main_history();
        self.stop_clients();
        if !self.is_unrecoverable() {
            self.check_forked_histories();
        }
    }

    /// Ends all faults of these nodes and of the links between them, and restarts the nodes that
    /// have stopped.
    fn restore(&mut self, nodes: &[usize]) {
        self.net.snags.clear();
        for &a in nodes {
            for &b in nodes {
                self.net.slow.remove(&(a, b));
                self.net.flips.remove(&(a, b));
                self.net.forge.remove(&(a, b));
                self.heal_link(a, b);
            }
        }
        for &node in nodes {
            let n = &mut self.nodes[node];
            n.io.recover();
            n.disks.meta.stop_lying();
            n.disks.journal.stop_lying();
            let hung: Vec<u64> = n.io.flights.keys().copied().collect();
            let boot = n.boot;
            for flight in hung {
                let wait = self.rng.disks.below(self.options.disk_ns);
                self.after(wait, Event::Disk { node, boot, flight });
            }
            let n = &mut self.nodes[node];
            n.frozen_until = n.frozen_until.min(self.now);
            let stopped = n.view.failed || n.drained;
            if self.up(node) && stopped {
                self.crash(node, false);
            }
            if !self.up(node) && !self.nodes[node].damage.fatal {
                self.restart(node);
            }
            self.admin(node, AdminCommand::ResumeIo);
            for &peer in nodes.iter().filter(|&&p| p != node) {
                let peer = node_id(peer);
                self.admin(node, AdminCommand::Connect { peer });
            }
            self.wake_by(node, self.now);
        }
        self.restarts.steps.clear();
        self.run_for(300 * MS);
        self.outwait_reservations(nodes);
    }

    /// Like `run_until`, but restarts each node that stops in a merge, as its message advises.
    ///
    /// A planned lack of space outlasts `restore`, so that can happen whenever records arrive. The
    /// node is one of two, so nothing commits without it.
    fn run_with_restarts(&mut self, limit: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + limit;
        let has_stopped = |n: &Node| n.is_up() && n.has_stopped_in_merge(&n.view);
        let stopped = |c: &Self| c.nodes.iter().position(has_stopped);
        loop {
            self.run_until(end - self.now, |c| holds(c) || stopped(c).is_some());
            let Some(node) = stopped(self) else {
                return holds(self);
            };
            self.crash(node, false);
            self.restart(node);
        }
    }

    fn all(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// Returns the data nodes among `nodes`.
    fn data_of(&self, nodes: &[usize]) -> Vec<usize> {
        let data = |n: &usize| *n < self.options.nodes;
        nodes.iter().copied().filter(data).collect()
    }

    /// Promotes any of these nodes. Returns `None` if the cluster has an excuse for having no
    /// Primary.
    fn promote_any(&mut self, nodes: &[usize]) -> Option<usize> {
        let mut data = self.data_of(nodes);
        data.retain(|&n| !self.is_forked(n));
        if data.is_empty() {
            self.stuck = true;
            return None;
        }
        self.unfence_all(nodes);
        let began = self.now;
        let mut errors = Vec::new();
        for attempt in 0..40 {
            let node = data[attempt % data.len()];
            if !self.up(node) {
                continue;
            }
            // A planned lack of space outlasts `restore`, so a merge may stop its node only now.
            if self.nodes[node].view.failed && self.nodes[node].damage.merge_lacked_room {
                self.restore(nodes);
            }
            match self.promote(node, 3 * SECOND) {
                // A forced promotion waits for a lease, so a node can still fork during this loop.
                Ok(()) if self.is_forked(node) => {}
                Ok(()) => return (!self.is_unrecoverable()).then_some(node),
                Err(error) => {
                    // The node is invalidating its data. It waits until the Primary replies or the
                    // connection closes.
                    if matches!(&error, AdminError::Failed(why) if why.text.contains("discarding its data"))
                    {
                        self.run_for(SECOND);
                    }
                    errors.push((node, error));
                }
            }
            if self.is_unrecoverable() || attempt == 10 && self.has_lost_majority() {
                return None;
            }
        }
        // Nodes may have the first config without its record, while the only node with the record
        // is damaged or has forked. Nothing was ever committed, so an operator would create the
        // nodes again.
        let damaged = self.nodes.iter().any(|n| n.damage.severe || n.forced);
        if self.history.log.committed_end() == 0 && damaged {
            self.history.log.set_unrecoverable();
            return None;
        }
        if self.has_lost_majority()
            || self.lacks_intact_majority(nodes)
            || self.is_resync_stalled(nodes, began)
            || self.has_fresh_node_that_cannot_join(nodes)
        {
            return None;
        }
        errors.truncate(8);
        panic!("no node can be promoted: {errors:?}");
    }

    /// Returns whether at most half of the data nodes are running, unforked and unwiped.
    fn has_lost_majority(&mut self) -> bool {
        let gone = |n: usize| self.nodes[n].damage.wiped || self.is_forked(n);
        let running = (0..self.options.nodes).filter(|&n| self.up(n) && !gone(n));
        let too_few = running.count() <= self.options.nodes / 2;
        self.stuck |= too_few;
        too_few
    }

    /// Checks liveness. A connected majority must be able to promote a node and commit a write
    /// while all other nodes are cut off.
    fn check_majority_makes_progress(&mut self) {
        // A drop in progress may rely on nodes that are about to be cut off.
        if !self.run_until(10 * SECOND, |c| !c.has_open_membership_commands()) {
            return;
        }
        let (members, voters) = (self.options.nodes, self.nodes.len());
        let intact = |n: &usize| !self.nodes[*n].damage.severe && !self.nodes[*n].forced;
        let mut core: Vec<usize> = (0..members).filter(intact).collect();
        while core.len() > members / 2 + 1 {
            core.remove(self.rng.turns.index(core.len()));
        }
        if core.len() <= members / 2 || self.options.loose_clocks {
            return;
        }
        let mut witnesses: Vec<usize> = (members..voters)
            .filter(|&n| !self.nodes[n].damage.severe && !self.nodes[n].withholds_vote())
            .collect();
        while core.len() <= voters / 2 {
            if witnesses.is_empty() {
                return;
            }
            core.push(witnesses.remove(self.rng.turns.index(witnesses.len())));
        }
        if !self.is_majority(&core) {
            return; // After a membership change, these nodes are too few for one config.
        }
        for a in 0..voters {
            for b in 0..voters {
                if core.contains(&a) != core.contains(&b) {
                    self.cut(a, b);
                }
            }
        }
        self.restore(&core);
        self.restore(&core); // Restart the nodes that failed during the first restore.
        // The first promotion needs all nodes.
        if self.history.log.committed_end() == 0 {
            return;
        }
        let Some(primary) = self.promote_any(&core) else {
            return;
        };
        self.trace(|| format!("-- {core:?} go on, with {primary} as Primary"));
        // Clients cannot attach while a volume shrinks, and a shrink waits for all nodes until its
        // deadline.
        self.run_with_restarts(20 * SECOND, |c| {
            let replica = c.nodes[primary].replica.as_ref();
            replica.is_none_or(|r| !r.exports_wait())
        });
        let began = self.now;
        let outcome = self.write_until_done(primary, 5);
        let held_up = core.len() > 1 && self.is_resync_stalled(&core, began);
        // If the drop of a voter was pending at the cut, that change may need the voter itself.
        let too_few = !self.is_majority(&core);
        assert!(
            held_up || too_few || self.is_unrecoverable() || outcome == Some(Outcome::Done),
            "with {core:?} healthy, a write at {primary} came to {outcome:?}"
        );
    }

    /// Repeats a write until it does not fail, for up to 20 seconds, and returns its last outcome.
    ///
    /// Frames delayed by a slow link may still let the lease lapse briefly. Under the `io-error`
    /// policy, writes fail during that time, and also until a membership change that cannot commit
    /// is reverted (M5).
    fn write_until_done(&mut self, primary: usize, block: u64) -> Option<Outcome> {
        self.abandon_rewinds(primary);
        let began = self.now;
        loop {
            let id = self.write(primary, 0, block, 2);
            self.run_with_restarts(20 * SECOND, |c| c.clients.outcomes.contains_key(&id));
            let outcome = self.outcome(id, 0);
            if outcome != Some(Outcome::Error) || self.now - began >= 20 * SECOND {
                return outcome;
            }
            self.run_for(300 * MS);
        }
    }

    /// Returns whether one of these nodes has been absent from the start while some nodes are
    /// missing. Such a node cannot join yet, because the config of the others could still be lost.
    fn has_fresh_node_that_cannot_join(&self, nodes: &[usize]) -> bool {
        let all = nodes.len() == self.nodes.len() && self.forks.is_empty();
        let fresh = |n: &usize| {
            let superblock = self.nodes[*n].disks.meta.superblock();
            superblock.is_some_and(|s| s.fresh())
        };
        !all && nodes.iter().any(fresh)
    }

    /// Returns whether the nodes that are neither damaged nor forked are too few for a majority,
    /// which drops can cause.
    fn lacks_intact_majority(&mut self, nodes: &[usize]) -> bool {
        let intact = |n: &usize| {
            let node = &self.nodes[*n];
            !node.damage.severe && !node.withholds_vote() && !self.is_forked(*n)
        };
        let intact: Vec<usize> = nodes.iter().copied().filter(intact).collect();
        let lost = !self.is_majority(&intact);
        self.stuck |= lost;
        lost
    }

    /// Returns whether these nodes are a majority of the voters and of the members of every config
    /// in force.
    fn is_majority(&self, nodes: &[usize]) -> bool {
        let rules = |n| {
            self.history
                .log
                .configs_in_force(n, self.nodes[n].view.committed.0)
        };
        let configs = (0..self.options.nodes).flat_map(rules);
        let incarnations = || nodes.iter().map(|&n| self.history.log.incarnation(n));
        configs.into_iter().all(|config| {
            let voters = incarnations().filter(|&l| config.is_voter(l)).count();
            let members = incarnations().filter(|&l| config.is_member(l)).count();
            voters >= majority(config.voters()) && members >= majority(config.members())
        })
    }

    fn check_main_history(&mut self) {
        let Some(primary) = self.promote_stable_primary() else {
            return;
        };
        self.check_claims_are_decided(primary);
        let outcome = self.write_until_done(primary, 3);
        // A node with a damaged journal may fail only now, when it first reads the damaged part.
        let lacks_quorum = !self.nodes[primary].view.quorum;
        if outcome != Some(Outcome::Done) && lacks_quorum && self.lacks_intact_majority(&self.all())
        {
            return;
        }
        assert_eq!(outcome, Some(Outcome::Done));
        let mut fed = self.run_until(30 * SECOND, |c| c.fed(primary));
        if !fed {
            // A resync may be waiting for blocks that stay unreadable on its source, so those disks
            // are replaced.
            for node in &mut self.nodes {
                node.disks.stores.iter_mut().for_each(Disk::replace_worn);
            }
            // A node repairs such a block again only a minute after the last repair failed.
            let trusted = self.now + 61 * SECOND;
            fed = self.run_until(100 * SECOND, |c| c.fed(primary));
            // Until then, reads get the block from a peer without repairing it.
            self.run_for(trusted.saturating_sub(self.now));
        }
        // A resync cannot deliver a block of which no good copy exists.
        if !fed && self.is_resync_stalled(&self.all(), self.now - 5 * SECOND) {
            return;
        }
        assert!(
            fed,
            "not all peers catch up: {:?}",
            self.nodes[primary].view.peers
        );
        // A node supplies no repair copies during a merge.
        let merged = self.run_until(20 * SECOND, |c| {
            let merges = |n: &Node| {
                let resync = n.disks.meta.superblock().and_then(|s| s.resync);
                resync.is_some_and(|r| r.merging)
            };
            !(0..c.options.nodes).any(|n| c.is_fed(primary, n) && merges(&c.nodes[n]))
        });
        assert!(merged, "P7: a resync is never merged");
        self.calm = true;
        self.read_all(primary);
        // Let write-back overwrite the bad blocks that have newer contents in the log.
        self.run_for(SECOND);
        let applied = |c: &Self| c.nodes[primary].view.applied >= c.nodes[primary].view.committed;
        assert!(
            self.run_until(20 * SECOND, applied),
            "P7: the Primary does not apply its committed records"
        );
        blocks::check_all_repaired(&self.nodes[primary], &self.nodes, &self.history.log);
        self.verify_all(primary);
        self.calm = false;
        let equal: Vec<usize> = (0..self.nodes.len())
            .filter(|&n| n == primary || self.is_fed(primary, n))
            .collect();
        // Writes have stopped, so every up-to-date peer must receive the entire log.
        let has_log = |c: &Self, n: usize| {
            let view = &c.nodes[primary].view;
            let has = |p: &PeerView| p.durable == Some(view.admitted);
            let of_node = |p: &&PeerView| usize::from(p.node.0) == n;
            n == primary || view.peers.iter().find(of_node).is_some_and(has)
        };
        let all_have_log = self.run_until(20 * SECOND, |c| equal.iter().all(|&n| has_log(c, n)));
        assert!(
            all_have_log || self.nodes.iter().any(|n| n.damage.severe),
            "not all peers have everything: {:?}",
            self.nodes[primary].view
        );
        // A node that has lost its connection may need records that a damaged disk can no longer
        // supply.
        let intact: Vec<usize> = equal
            .iter()
            .copied()
            .filter(|&n| (!self.nodes[n].damage.severe || all_have_log) && has_log(self, n))
            .collect();
        intact.iter().for_each(|&node| self.sample_points(node));
        assert_eq!(self.command(primary, AdminCommand::Demote), Ok(()));
        self.run_for(SECOND);
        let mut equal = equal;
        equal.retain(|n| intact.contains(n));
        equal.iter().for_each(|&node| self.check_idle_undo(node));
        for node in 0..self.nodes.len() {
            if self.up(node) && !self.is_forked(node) {
                let drained = self.command(node, AdminCommand::Drain);
                // A merge that lacks space retries only every few seconds.
                let is_full = matches!(&drained, Err(AdminError::Failed(why)) if why.text.contains("no space"));
                assert!(
                    drained == Ok(()) || self.nodes[node].damage.severe || is_full,
                    "node {node}: {drained:?}"
                );
                equal.retain(|&n| n != node || drained.is_ok());
            }
        }
        self.check_final_stores(&equal);
        self.run_for(SECOND);
        for node in 0..self.nodes.len() {
            if !self.is_forked(node) {
                self.check_no_leak(node);
            }
        }
        self.check_client_history();
    }

    /// Checks that the reads and writes of all clients are linearizable.
    pub(crate) fn check_client_history(&mut self) {
        if let Err(error) = self.history.oracle.check() {
            panic!("{error}");
        }
    }

    /// Promotes a node and waits until it has replied to all requests and applied all records.
    ///
    /// A Primary with a damaged journal may fail when it reads the damaged part. All nodes are then
    /// restored for another attempt.
    fn promote_stable_primary(&mut self) -> Option<usize> {
        let mut attempts = 0;
        loop {
            let primary = self.promote_any(&self.all())?;
            if !self.wait_for_replies(primary) {
                return None;
            }
            let is_settled = |n: &Node| n.view.failed || n.view.applied >= n.view.committed;
            self.run_until(20 * SECOND, |c| is_settled(&c.nodes[primary]));
            attempts += 1;
            let has_failed = self.nodes[primary].view.failed && self.nodes[primary].damage.severe;
            if !has_failed || attempts > self.nodes.len() {
                return Some(primary);
            }
            self.restore(&self.all());
        }
    }

    /// Stops the clients and waits for all their requests to end. Returns false if the cluster has
    /// an excuse for not replying.
    fn wait_for_replies(&mut self, primary: usize) -> bool {
        // Clients keep sending until the requests that are open now have ended.
        let last = self.last_id;
        let of_now = |c: &Self| {
            c.clients
                .requests
                .range(..=last)
                .all(|(_, r)| r.client.is_none())
        };
        self.run_with_restarts(30 * SECOND, |c| c.nodes[primary].view.serving && of_now(c));
        self.stop_clients();
        let nothing_waits = |c: &Self| c.clients.requests.values().all(|r| r.client.is_none());
        if self.run_with_restarts(20 * SECOND, nothing_waits) {
            return true;
        }
        if self.has_lost_majority() || stalls::may_be_deadlocked(&self.nodes[primary], &self.nodes)
        {
            return false;
        }
        let nodes: Vec<_> = self
            .nodes
            .iter()
            .map(|n| (n.replica.as_ref().map(|r| r.memory()), &n.view))
            .collect();
        panic!(
            "requests are never answered at {primary}: {:?}\n{nodes:?}",
            self.clients.requests
        );
    }

    fn check_final_stores(&self, nodes: &[usize]) {
        for &node in nodes {
            stores::check_final_stores(&self.nodes[node], &self.history.log);
        }
    }

    /// Returns whether a resync among these nodes has been stalled by a lost block since `since`.
    fn is_resync_stalled(&self, nodes: &[usize], since: u64) -> bool {
        self.checks
            .stalls
            .is_stalled(nodes, since, &self.nodes, &self.history.log)
    }

    /// Returns whether a running node may still carry out a command that changes the membership.
    fn has_open_membership_commands(&self) -> bool {
        let mut commands = self.membership_commands.values();
        commands.any(|&(node, boot)| self.up(node) && self.nodes[node].boot == boot)
    }

    /// Checks that an idle node frees its memory (P8). This allows some time, because a peer with a
    /// lost block keeps requesting it, and each reply briefly uses memory.
    fn check_no_leak(&mut self, node: usize) {
        let leaked = |c: &Self| limits::leaked_memory(&c.nodes[node], &c.net);
        assert!(
            self.run_until(SECOND, |c| leaked(c).is_none()),
            "P8: node {node} is idle and drained, but still uses {}",
            leaked(self).unwrap_or_default()
        );
    }

    /// Unfences all of these nodes, so that any of them can be promoted.
    fn unfence_all(&mut self, nodes: &[usize]) {
        for round in 0..3 {
            // A fresh node has no peers to unfence.
            let fresh = |n: usize| {
                self.nodes[n]
                    .disks
                    .meta
                    .superblock()
                    .is_some_and(|s| s.fresh())
            };
            let able = |&&n: &&usize| self.up(n) && !self.is_forked(n) && !fresh(n);
            let able: Vec<usize> = nodes.iter().filter(able).copied().collect();
            // Each round uses another node, because one that is invalidating its data refuses.
            let Some(&operator_node) = able.get(round % able.len().max(1)) else {
                return;
            };
            let known = nodes.iter().map(|&n| &self.nodes[n].view);
            let peers = known.flat_map(|v| v.peers.iter().filter(|p| p.fenced).map(|p| p.node));
            let own = nodes.iter().filter(|&&n| self.nodes[n].view.fenced);
            let mut fenced: Vec<_> = peers.chain(own.map(|&n| node_id(n))).collect();
            fenced.sort_unstable();
            fenced.dedup();
            for peer in fenced {
                let deadline = self.deadline(operator_node, 2 * SECOND);
                self.command(operator_node, AdminCommand::Unfence { peer, deadline })
                    .ok();
            }
        }
    }

    /// Runs a repairing verification from a node that reaches all others, and checks its result.
    pub(crate) fn verify_all(&mut self, node: usize) {
        let before = self.nodes[node].view.verify.ended;
        let command = AdminCommand::Verify {
            repair: true,
            bytes_per_second: 0,
        };
        // A running verification has to end first.
        let mut begun = false;
        for _ in 0..200 {
            for other in 0..self.options.nodes {
                if self.up(other) {
                    self.admin(other, AdminCommand::StopVerify);
                }
            }
            self.run_for(50 * MS);
            if self.command(node, command).is_ok() {
                begun = true;
                break;
            }
            self.run_for(SECOND);
        }
        if self.is_unrecoverable() {
            return;
        }
        assert!(
            begun,
            "P6: node {node} refuses to verify: {:?}",
            self.nodes[node].view
        );
        let done = |c: &Self| {
            let verify = &c.nodes[node].view.verify;
            verify.running.is_none() && verify.ended > before
        };
        let ended = self.run_until(300 * SECOND, done);
        assert!(
            ended || self.is_unrecoverable(),
            "P7: the verification of node {node} does not end: {:?}",
            self.nodes[node].view.verify
        );
        verify::check_full_repair(&self.nodes[node], &self.nodes, &self.history.log);
    }

    /// Checks that each forked node can serve again, has kept its data, and drains to raw images.
    fn check_forked_histories(&mut self) {
        let forked: Vec<usize> = self.forks.keys().copied().collect();
        // A forked node is not promoted while the main history serves (D6).
        if let Some(primary) = self.primary().filter(|_| !forked.is_empty()) {
            self.crash(primary, false);
            self.run_for(SECOND);
        }
        for node in forked {
            // A planned lack of space outlasts `restore`, and costs one more retry of 5 s.
            let retry_seconds = if self.nodes[node].io.no_room { 5 } else { 0 };
            let promoted = self.promote(node, (8 + retry_seconds) * SECOND);
            assert_eq!(promoted, Ok(()), "node {node} has forked and needs no peer");
            self.check_claims_are_decided(node);
            self.abandon_rewinds(node);
            self.must_write(node, 0, 3, 2);
            self.read_all(node);
            assert_eq!(self.command(node, AdminCommand::Demote), Ok(()));
            assert_eq!(self.command(node, AdminCommand::Drain), Ok(()));
            self.within(node, |c| {
                c.check_final_stores(&[node]);
                if let Err(error) = c.history.oracle.check() {
                    panic!("node {node}, forked: {error}");
                }
            });
            self.sample_points(node);
            self.check_no_leak(node);
        }
    }
}
