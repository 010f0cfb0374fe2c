//! Witnesses that the data nodes stop counting (X1 to X3): one that runs twice, and one that
//! remembers records which no data node has.
//!
//! Each data node first stores its distrust, and ignores the witness. The Primary then removes the
//! witness from the config, and the stored distrust is no longer needed.

use super::voter;
use crate::disk::{Disk, Version};
use crate::env::Env;
use crate::io::AdminError;
use crate::memory::Memory;
use crate::meta::cautions::{Distrust, DistrustReason, WitnessTag};
use crate::meta::config::{ClusterConfig, Standing};
use crate::replica::common::configs::Configs;
use crate::replica::common::local::{is_blank, reported_record};
use crate::replica::common::peer::{Exclusion, Peer};
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::types::*;
use crate::view::votes::WitnessAhead;
use crate::wire::frame::{Presence, Report, Session, VoteNote};

/// The parts of the node that this mechanism uses.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) role: RoleView,
}

fn tag_of(peer: &Peer) -> Option<WitnessTag> {
    Some(WitnessTag::of(peer.any_report()?.incarnation))
}

/// The entry of the witness `tag`, if it votes in `config`.
pub(crate) fn voting_witness(config: &ClusterConfig, tag: WitnessTag) -> Option<&Standing> {
    let is_it = |n: &&Standing| n.voter && !n.member && WitnessTag::of(n.incarnation) == tag;
    config.nodes.iter().find(is_it)
}

/// The reason why this node does not count the witness that has sent `report`, if there is one.
pub(crate) fn reason_against<M: Memory>(disk: &Disk<M>, report: &Report) -> Option<DistrustReason> {
    let distrust = disk.superblock().cautions.distrust?;
    (WitnessTag::of(report.incarnation) == distrust.witness).then_some(distrust.reason)
}

impl<M: Memory> Context<'_, M> {
    fn witness(&mut self, tag: WitnessTag) -> Option<&mut Peer> {
        let config = self.env.config();
        let is_it = |p: &&mut Peer| config.is_witness(p.node()) && tag_of(p) == Some(tag);
        self.peers.iter_mut().find(is_it)
    }

    /// Sends a note to the connected data nodes: to all, or only to `only`.
    fn tell_data_nodes(&mut self, only: Option<NodeId>, note: VoteNote) {
        for peer in self.peers.iter_mut() {
            let is_data_node = !self.env.config().is_witness(peer.node());
            if is_data_node && peer.is_connected() && only.is_none_or(|node| node == peer.node()) {
                voter::send_note(self.env, self.disk, peer, note);
            }
        }
    }

    /// On a witness, begins a new session and announces it.
    pub(crate) fn begin_session(&mut self) -> Session {
        // The clock separates two clones of one process, whose random numbers are equal.
        let session = Session((self.env.random() ^ self.env.now().0).max(1));
        let outlived = Session(0);
        for peer in self.peers.iter_mut() {
            let note = VoteNote::Present(Presence { session, outlived });
            voter::send_note(self.env, self.disk, peer, note);
        }
        session
    }

    /// Tells a data node that has just connected about the witnesses.
    pub(crate) fn on_data_node_met(&mut self, node: NodeId) {
        let sightings = self.peers.iter();
        let sightings =
            sightings.filter_map(|p| Some(VoteNote::Sighting(tag_of(p)?, p.presence()?)));
        let distrust = self.disk.superblock().cautions.distrust;
        let notes: Vec<_> = sightings.chain(distrust.map(VoteNote::Distrust)).collect();
        for note in notes {
            self.tell_data_nodes(Some(node), note);
        }
    }

    /// Notes a witness's session, and passes it on to the other data nodes.
    pub(crate) fn on_present(&mut self, node: NodeId, presence: Presence) {
        let Some(witness) = self.peers.get_mut(node) else {
            return;
        };
        witness.set_presence(presence);
        // The other data node has seen this very session, so one of the copies has stopped.
        if presence.outlived == presence.session {
            witness.set_has_copy(false);
        }
        if let Some(tag) = tag_of(witness) {
            self.tell_data_nodes(None, VoteNote::Sighting(tag, presence));
        }
    }

    /// Compares another data node's view of a witness with this node's (X1).
    ///
    /// Two sessions alone prove nothing, because the witness may have restarted. They belong to
    /// two processes only if each has answered after the other began.
    pub(crate) fn on_sighting(&mut self, tag: WitnessTag, theirs: Presence) {
        let Some((node, ours)) = self
            .witness(tag)
            .and_then(|w| Some((w.node(), w.presence()?)))
        else {
            return;
        };
        let witness = self.peers.get_mut(node).expect("the witness is a peer");
        if ours.session == theirs.session {
            witness.set_has_copy(false);
        } else if ours.outlived != theirs.session && !planted!(RestartTakenForCopy) {
            let challenge = VoteNote::Challenge(theirs.session);
            voter::send_note(self.env, self.disk, witness, challenge);
        } else if theirs.outlived == ours.session || planted!(RestartTakenForCopy) {
            let (witness, reason) = (tag, DistrustReason::Copied);
            let distrust = Distrust { witness, reason };
            self.on_distrust(distrust);
            self.tell_data_nodes(None, VoteNote::Distrust(distrust));
        }
    }

    /// Stops counting a witness (X2). Returns the superblock version that makes this durable.
    pub(crate) fn on_distrust(&mut self, distrust: Distrust) -> Version {
        let Distrust { witness, reason } = distrust;
        if reason == DistrustReason::Copied
            && let Some(peer) = self.witness(witness)
        {
            peer.set_has_copy(true);
        }
        if reason == DistrustReason::Overruled {
            self.give_up_unconfirmed_records();
        }
        // An operator's decision replaces a copy's, because only the former needs a new epoch.
        let stored = self.disk.superblock().cautions.distrust;
        let is_news = stored.is_none_or(|s| s != distrust && reason == DistrustReason::Overruled);
        let config = self.disk.log().config();
        let listed = config.and_then(|c| voting_witness(&c.config, witness));
        let is_due = is_news && (reason == DistrustReason::Overruled || self.has_two_voters());
        let Some(name) = listed.map(|entry| entry.name).filter(|_| is_due) else {
            return self.disk.schedule_superblock_write();
        };
        self.env.error(match reason {
            DistrustReason::Copied => message!(
                [Replace(name), On(None)],
                "two copies of the witness {name} are running: its vote no longer counts; first \
                 stop one copy"
            ),
            DistrustReason::Overruled => message!(
                [Replace(name), On(None)],
                "an operator has overruled the witness {name}: its vote no longer counts"
            ),
        });
        let distrust = Some(distrust);
        self.disk
            .update_superblock(|sb| sb.cautions.distrust = distrust)
    }

    /// Whether this node and a connected data node both vote. Only then can two copies of a witness
    /// elect two Primaries, and only then does a majority remain without the witness.
    fn has_two_voters(&self) -> bool {
        let configs = Configs::of(self.disk);
        // The Primary still needs the witness to commit the other node's admission.
        let config = match self.role.is_leader() {
            true => configs.in_force().first(),
            false => configs.newest(),
        };
        let votes = |incarnation| config.is_some_and(|c| c.config.is_voter(incarnation));
        let is_data_node = |peer: &&Peer| !self.env.config().is_witness(peer.node());
        let mut others = self.peers.iter().filter(is_data_node);
        votes(configs.own()) && others.any(|peer| peer.incarnation().is_some_and(votes))
    }

    /// Stops counting a witness whose copy was found while one of the two data nodes had no vote.
    pub(crate) fn distrust_known_copy(&mut self) {
        let config = self.disk.log().config();
        let votes = |tag: &_| config.is_some_and(|c| voting_witness(&c.config, *tag).is_some());
        let copied = self.peers.iter().filter(|peer| peer.has_copy());
        if let Some(witness) = copied.filter_map(tag_of).find(votes)
            && self.disk.superblock().cautions.distrust.is_none()
            && self.has_two_voters()
        {
            let reason = DistrustReason::Copied;
            self.on_distrust(Distrust { witness, reason });
        }
    }

    /// Clears the damage for which a witness's report is the only evidence (X3).
    fn give_up_unconfirmed_records(&mut self) {
        if !self.disk.superblock().cautions.is_rollback_unconfirmed {
            return;
        }
        let (tail, lost) = (
            self.disk.log().tail().id,
            self.disk.superblock().damaged_until,
        );
        self.env.warn(format!(
            "this node counts again with its records through {tail}; if it ever had records up \
             to {lost}, those are lost"
        ));
        let applied = self.disk.maybe_applied_until().min(tail.seq);
        self.disk.set_maybe_applied_until(applied);
        self.disk.update_superblock(|sb| {
            sb.damaged_until = RecordId::NONE;
            sb.cautions.is_rollback_unconfirmed = false;
        });
    }

    /// Handles an operator's decision to continue with the data nodes' logs, although a witness
    /// remembers newer records (X3). Returns the superblock version that makes it durable.
    pub(crate) fn overrule(&mut self) -> Result<Version, AdminError> {
        let (env, config) = (&*self.env, self.disk.log().config());
        let failed = |text| Err(AdminError::Failed(text));
        let Some(config) = config.map(|c| &c.config).filter(|_| !env.is_witness()) else {
            return failed("this node has no data: run this on a data node that has".into());
        };
        let is_data_node = |n: &&Standing| {
            let node = env.node_named(&n.name);
            n.counts() && node != Some(env.me()) && node.is_none_or(|n| !env.config().is_witness(n))
        };
        for Standing {
            name, incarnation, ..
        } in config.nodes.iter().filter(is_data_node)
        {
            if self.peers.with_incarnation(*incarnation).is_none() {
                return Err(AdminError::NoQuorum(message!(
                    "{name} is not connected, and may have the newest writes: start repld \
                         there, and try again"
                )));
            }
        }
        let Some(ahead) = witness_ahead(env, self.disk, self.peers, self.role) else {
            if self.disk.superblock().cautions.distrust.is_some() {
                return Ok(self.disk.schedule_superblock_write());
            }
            let text = "no witness remembers records that this node lacks: nothing was changed";
            return failed(message!([SeeAllNodes], "{text}"));
        };
        let Some(entry) = config.entry(&env.name(ahead.witness)) else {
            return failed("the witness is not part of the resource".into());
        };
        let distrust = Distrust {
            witness: WitnessTag::of(entry.incarnation),
            reason: DistrustReason::Overruled,
        };
        self.tell_data_nodes(None, VoteNote::Distrust(distrust));
        Ok(self.on_distrust(distrust))
    }

    /// Forgets the distrust once the committed config no longer counts the witness.
    pub(crate) fn expire(&mut self) {
        let Some(distrust) = self.disk.superblock().cautions.distrust else {
            return;
        };
        let (configs, committed) = (self.disk.log().configs(), self.disk.committed());
        let newest = configs.iter().rfind(|c| c.at.seq <= committed);
        if newest.is_some_and(|c| voting_witness(&c.config, distrust.witness).is_none()) {
            self.disk
                .update_superblock(|sb| sb.cautions.distrust = None);
        }
    }
}

/// The highest epoch that an overruled witness has promised. The Primary that removes the witness
/// must have a higher one. Otherwise the witness's config and memory would stay the newest.
pub(crate) fn overruled_epoch(peers: &Peers) -> Option<Epoch> {
    let overruled = Some(Exclusion::Distrusted(DistrustReason::Overruled));
    let witness = peers.iter().find(|peer| peer.exclusion() == overruled)?;
    Some(witness.any_report()?.promised)
}

/// Finds a witness that remembers records which no data node has. Either all data nodes were rolled
/// back, or copies of them have used the witness.
pub(crate) fn witness_ahead<M: Memory>(
    env: &Env<M>,
    disk: &Disk<M>,
    peers: &Peers,
    role: RoleView,
) -> Option<WitnessAhead> {
    if env.is_witness() || is_blank(disk) {
        return None;
    }
    let (superblock, config) = (disk.superblock(), &disk.log().config()?.config);
    let is_witness = |peer: &&Peer| env.config().is_witness(peer.node());
    let entry = |peer: &Peer| config.entry(&env.name(peer.node()));
    let voters = || {
        peers
            .iter()
            .filter(|p| entry(p).is_some_and(Standing::counts))
    };
    let data_nodes = || voters().filter(|peer| !is_witness(peer));
    let tails = data_nodes().filter_map(Peer::report).map(|r| r.tail);
    let kept = tails.fold(disk.log().tail().id, RecordId::max);
    let remembered_by = |witness: &Peer| {
        let report = witness.report();
        let record = |r| reported_record(env, witness.node(), r).max(r.you_acked);
        report.map_or(RecordId::NONE, record)
    };
    let witness = voters()
        .filter(is_witness)
        .max_by_key(|w| remembered_by(w))?;
    // A follower's reports of other data nodes are stale, and a missing node may have the records.
    let knows_all_logs = role.is_leader()
        || role.upstream().is_none() && data_nodes().all(|p| p.report().is_some_and(|r| !r.fresh));
    let mut remembered = RecordId::NONE;
    if knows_all_logs && data_nodes().all(Peer::is_connected) {
        remembered = remembered_by(witness);
    }
    if superblock.cautions.is_rollback_unconfirmed {
        remembered = remembered.max(superblock.damaged_until);
    }
    // A Primary with newer records repairs this node by itself.
    let kept = kept.max(role.follower().map_or(RecordId::NONE, |f| RecordId {
        epoch: f.upstream.epoch,
        seq: f.primary_tail,
    }));
    (remembered > kept).then_some(WitnessAhead {
        witness: witness.node(),
        kept,
        remembered,
    })
}
