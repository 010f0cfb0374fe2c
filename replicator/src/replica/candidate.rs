//! Promotion: from the answers of a quorum to the committed epoch record (protocol P1 to P6, D3).

use super::Replica;
use super::ballots::{Aim, Ballot, Next, Phase};
use super::promises::Held;
use crate::io::*;
use crate::journal::batch::{self, Header};
use crate::journal::log::last_common;
use crate::memory::{Buffer, Memory};
use crate::meta::config::{ClusterConfig, Standing};
use crate::quorum::{Said, newest_config, newest_log};
use crate::types::*;
use crate::wire::frame::{Frame, Report};

/// The longest that a peer is asked to try to become Primary.
pub(super) const LEAD_MS_MAX: u32 = 86_400_000;

impl<M: Memory> Replica<M> {
    pub(super) fn promote(&mut self, id: AdminId, deadline: Time) {
        // A term that its promotion waits for is not what was asked for yet.
        let opening = self.ballots.to_lead().map(|b| b.phase) == Some(Phase::Leading);
        let result = if self.leads() && !opening {
            Ok(())
        } else if let Err(error) = self.may_begin(Aim::Lead, None) {
            Err(error)
        } else if self.inconsistent() {
            Err(self.why_inconsistent())
        } else {
            return self.lead(Some(id), deadline);
        };
        self.env.answer(id, result);
    }

    /// Whether there is nothing left to do for a promotion.
    pub(super) fn leads(&self) -> bool {
        self.serving() && !self.demoting() && self.lease_runs()
    }

    /// Seeks to be Primary: for an operator, since a peer asked for it, or to win back who promised a higher epoch.
    pub(super) fn lead(&mut self, id: Option<AdminId>, deadline: Time) {
        if !self.ballots.join(id, deadline) {
            let ballot = Ballot::new(Aim::Lead, id, self.env.now(), deadline);
            self.ballots.add(ballot);
        }
    }

    /// A peer says that this node has the newest log.
    pub(super) fn got_lead(&mut self, for_ms: u32) {
        let is_new = !self.role.is_primary() && !self.ballots.is_candidate();
        let may = self.may_begin(Aim::Lead, None).is_ok() && !self.is_fenced(self.env.me());
        if is_new && may {
            self.env.info(
                "a peer asked this node to become Primary, because it has the newest data".into(),
            );
            let time_ns = u64::from(for_ms.min(LEAD_MS_MAX)) * 1_000_000;
            self.lead(None, self.env.now().after(time_ns));
        }
    }

    /// Why a node whose stores are no image is not promoted.
    pub(super) fn why_inconsistent(&self) -> AdminError {
        let text = if self.disk.foreign_stores().any() {
            "this node is Inconsistent: a store is not the one that it wrote; run replctl status \
             for the next step"
        } else if self.fresh() {
            "this node is Inconsistent: it was created with --seed and needs a resync from a \
             Primary. To start a new resource from its stores, create it with --adopt instead of \
             --seed"
        } else {
            "this node is Inconsistent: a resync is writing directly to its stores; wait until \
             it is complete, or promote another node"
        };
        AdminError::NoData(text.into())
    }

    pub(super) fn fenced_error(&self) -> AdminError {
        let name = self.env.name(self.env.me());
        AdminError::NoQuorum(format!(
            "this node is fenced: when it is safe to promote, run repl-fence unfence {name}"
        ))
    }

    pub(super) fn judge_candidate(
        &mut self,
        ballot: &mut Ballot,
        answers: &[Said],
    ) -> Result<Next, AdminError> {
        if let Some((node, _)) = answers[1..].iter().find(|(_, r)| r.serving) {
            if self.role.is_primary() {
                self.step_down();
            }
            return Ok(Next::End(Err(AdminError::OtherPrimary(format!(
                "{} is Primary and alive: {DEMOTE_ADVICE}, or fence it",
                self.env.name(*node)
            )))));
        }
        if ballot.phase == Phase::Promising {
            return self.judge_grants(ballot);
        }
        // A Primary that has not answered is waited for, unless enough voters know that its lease is over.
        let free = self.without_lease(answers);
        if let Err(error) = self.can_win(&free) {
            self.can_win(answers)?;
            if self.is_open(ballot) {
                return Err(error);
            }
            return Ok(self.await_lease(ballot, answers));
        }
        self.can_fetch(&free)?;
        self.take_epoch(ballot);
        Ok(Next::Go(Phase::Promising))
    }

    fn can_win(&self, nodes: &[Said]) -> AdminResult {
        if self.fresh() {
            return self.can_begin(nodes);
        }
        self.can_lead(nodes)
    }

    /// Whether these nodes would make this one Primary (protocol P2).
    fn can_lead(&self, nodes: &[Said]) -> AdminResult {
        let me = self.env.me();
        let fences = |r: &Report| r.fences.of(me).is_fenced() && !planted!(FencedIsPromised);
        let mut voters = nodes.to_vec();
        voters.retain(|(_, r)| !fences(r));
        match self.quorum(&voters) {
            Err(_) if voters.len() < nodes.len() => return Err(self.fenced_error()),
            Err(AdminError::NoQuorum(text)) => {
                let needed = self.who_is_needed().filter(|_| self.has_quorum());
                let needed = needed.map_or(String::new(), |needed| format!("; {needed}"));
                return Err(AdminError::NoQuorum(text + &needed));
            }
            result => result?,
        }
        let own = self.disk.superblock().incarnation;
        let text = if !newest_config(&voters).is_some_and(|c| c.config.is_member(own)) {
            "this node is not a member of the resource: promote another node, then run replctl \
             status there to see how this node can join"
        } else if self.merging() {
            "this node is applying a resync to its stores: promote it when that is done"
        } else if self.damaged() {
            "this node's journal is damaged and must catch up from a Primary: promote another node"
        } else if self.inconsistent() {
            return Err(self.why_inconsistent());
        } else {
            return Ok(());
        };
        Err(AdminError::NoData(text.into()))
    }

    /// Whether these nodes can begin a resource together (protocol D3).
    fn can_begin(&self, nodes: &[Said]) -> AdminResult {
        let own = self.volumes().digest();
        let other = |(n, r): &&Said| r.volumes != own && !self.env.config().is_witness(*n);
        let seeded = nodes.iter().filter(|(_, r)| r.inconsistent).map(|n| n.0);
        let text = if nodes.iter().any(|(_, r)| !r.fresh) {
            let has_data = |(n, r): &&Said| !r.fresh && !self.env.config().is_witness(*n);
            let mut text = "this node is new or was wiped and has no data".into();
            if let Some((node, _)) = nodes.iter().filter(has_data).max_by_key(|(_, r)| r.tail) {
                let name = self.env.name(*node);
                text = format!("{text}: run replctl promote on {name}, which has data");
            }
            text
        } else if nodes.len() < self.env.nodes().count() {
            return Err(AdminError::NoQuorum(format!(
                "the first promotion needs all nodes of the resource; unreachable: {}",
                self.missing(nodes)
            )));
        } else if seeded.clone().next().is_some() {
            format!(
                "{} was created with --seed, but this is the first promotion: create it with \
                 --adopt to start from the data in its stores, or without either option to \
                 discard that data",
                self.names(seeded)
            )
        } else if let Some((node, _)) = nodes.iter().find(other) {
            format!(
                "{} was created with other volumes or sizes than this node: use the same config \
                 file on all nodes; `replctl create --wipe` then destroys the data in a node's \
                 stores and recreates them",
                self.env.name(*node)
            )
        } else {
            return Ok(());
        };
        Err(AdminError::NoData(text))
    }

    fn grants(&self, ballot: &Ballot) -> Vec<Said> {
        self.reports(|r| r.granted == ballot.epoch)
    }

    fn judge_grants(&mut self, ballot: &mut Ballot) -> Result<Next, AdminError> {
        let grants = self.grants(ballot);
        if self.is_open(ballot) && self.hopes_for_members(&grants) {
            return Ok(Next::Wait);
        }
        self.can_win(&grants)?;
        if self.fresh() {
            self.draw_identity(ballot);
            return Ok(Next::Go(Phase::Beginning));
        }
        self.fetch_newest(ballot, &grants)
    }

    /// The first promotion gives the resource its identity (protocol D3).
    fn draw_identity(&mut self, ballot: &mut Ballot) {
        let uuid = ResourceUuid(self.env.random_wide());
        let history = HistoryId(self.env.random_wide());
        self.disk.set_maybe_applied_until(Seq(0));
        ballot.after = self.disk.update_superblock(|sb| {
            (sb.uuid, sb.history) = (uuid, history);
            // Nobody holds a record: an empty journal that could not be read has lost none.
            sb.damaged_until = RecordId::NONE;
        });
    }

    /// Where this log and another part: the last record to keep.
    fn common_with(&self, report: &Report) -> Seq {
        let log = self.disk.log();
        let common = last_common(log.epochs(), log.tail().id, &report.epochs, report.tail);
        common.map_or(self.disk.committed(), |id| id.seq)
    }

    fn can_fetch(&self, nodes: &[Said]) -> Result<(), AdminError> {
        let newest = newest_config(nodes).and_then(|c| newest_log(&c.config, nodes));
        let lacks = |r: &Report| self.common_with(r).next() < r.journal_floor;
        match newest.filter(|(n, r)| *n != self.env.me() && lacks(r)) {
            Some((node, _)) => Err(AdminError::NoData(format!(
                "this node is Outdated: {} has newer data, and its journal no longer reaches \
                 back far enough; promote that node",
                self.env.name(*node)
            ))),
            None => Ok(()),
        }
    }

    /// Gets what the node with the newest log has and this one lacks, and cuts what differs (protocol P3).
    fn fetch_newest(&mut self, ballot: &mut Ballot, grants: &[Said]) -> Result<Next, AdminError> {
        let Some(adopted) = newest_config(grants) else {
            return Ok(Next::Wait);
        };
        ballot.config = adopted.at;
        let newest = newest_log(&adopted.config, grants).filter(|_| !planted!(SkipFetch));
        self.misses_nothing(newest)?;
        let peer = newest.and_then(|(n, report)| Some((self.peer(*n)?.conn()?, report)));
        let Some((from, report)) = peer else {
            return Ok(Next::Go(Phase::Beginning)); // This node has it.
        };
        let (until, keep) = (report.tail, self.common_with(report));
        if self.role.is_primary() {
            if self.disk.log().contains(until) {
                // It made that record itself, and its own disk is behind a peer's: judged again when that has it.
                return Ok(Next::Wait);
            }
            // A Primary that sought a higher epoch and finds a newer log was superseded: what its clients wait for is about to be cut.
            self.step_down();
        }
        if keep < self.disk.log().tail().id.seq {
            if self.disk.log().tail_with(keep).id.seq != keep {
                let text = "the peer with the newest data has a journal that does not match this \
                     node's";
                return Err(AdminError::Failed(text.into()));
            }
            // Judged again when the writes in flight have ended.
            if !self.disk.is_journal_idle() || !self.cut(keep) {
                return Ok(Next::Wait);
            }
        }
        Ok(Next::Go(Phase::Fetching { from, until }))
    }

    /// What is committed a majority has, so one of those who grant has it: unless disks were put back to what they were earlier, and nobody
    /// is left who remembers. Then whoever says that more is committed is needed.
    fn misses_nothing(&self, newest: Option<&Said>) -> Result<(), AdminError> {
        let end = newest.map_or(Seq(0), |(_, report)| report.tail.seq);
        // The first is this node's own.
        match self.reports(|r| r.committed > end).get(1) {
            Some((node, report)) if newest.is_some() => Err(AdminError::NoData(format!(
                "only {} has the committed records through {}: another node's disk was rolled \
                 back to an older state. Promote that node",
                self.env.name(*node),
                report.committed
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn fetch(
        &mut self,
        ballot: &mut Ballot,
        from: ConnId,
        until: RecordId,
    ) -> Result<Next, AdminError> {
        let tail = self.disk.log().tail().id;
        if self.disk.log().durable_id() == until {
            return Ok(Next::Go(Phase::Beginning));
        }
        let text = if tail == until {
            return Ok(Next::Wait);
        } else if self.peer_of(from).is_none() {
            "the connection to the node with the newest data ended"
        } else if ballot.is_late(self.env.now()) {
            "timed out fetching from the node with the newest data"
        } else {
            if ballot.token == 0
                && self
                    .disk
                    .is_version_durable(self.promises.until(Held::Appends))
            {
                (ballot.token, ballot.since) = (self.env.next_token(), self.env.now());
                let (token, after) = (ballot.token, tail.seq);
                self.send(from, Frame::Fetch { token, after });
            }
            return Ok(Next::Wait);
        };
        Err(AdminError::NoData(text.into()))
    }

    /// What a granting node has and this one lacks.
    pub(super) fn got_fetched(&mut self, conn: ConnId, token: u64, buffer: Option<M::Buffer>) {
        let fetching = self.ballots.to_lead().and_then(|b| match b.phase {
            Phase::Fetching { from, until } if (from, b.token) == (conn, token) => Some((b, until)),
            _ => None,
        });
        let Some((ballot, until)) = fetching else {
            return;
        };
        let mut ballot = ballot.clone();
        let Some(buffer) = buffer else {
            let text = "the node with the newest data no longer has the missing records in its journal: \
                 promote that node";
            self.go_on(ballot, Next::Retry(AdminError::NoData(text.into()), None));
            return;
        };
        let (tail, sb) = (self.disk.log().tail(), self.disk.superblock());
        let follows = |h: &Header| {
            (h.prev_id(), h.prev_checksum) == (tail.id, tail.checksum)
                && (h.uuid, h.history) == (sb.uuid, sb.history)
                && h.epoch < ballot.epoch
                && h.last_id() <= until
                && self.records_make_sense(h, buffer.bytes(), self.disk.log().volumes())
        };
        let Some(header) = batch::verify(buffer.bytes()).ok().filter(follows) else {
            let reason = DropReason::Protocol("it sent a batch out of sequence");
            self.give_up(conn, reason);
            return;
        };
        let log = self.disk.log();
        if !log.has_room(header.blocks(), usize::from(header.records), 0) {
            self.disk.apply_now();
            let error = AdminError::Failed(
                "the journal is full of records that are not applied \
                 yet"
                .into(),
            );
            self.go_on(ballot, Next::Retry(error, None));
            return;
        }
        // What its Primary knew to be committed when it made this batch is before it in this log too, and can be applied to make room.
        self.disk.commit_to(header.committed);
        // The log goes on from where the stores are: what was staged to be laid over them is not needed.
        self.resync_abandon();
        self.disk.append(&header, buffer);
        ballot.token = 0;
        self.ballots.put(ballot);
    }

    /// Begins the term (protocol P4).
    pub(super) fn begin_to_lead(&mut self, ballot: &Ballot) -> Result<Next, AdminError> {
        let (grants, at) = (self.grants(ballot), ballot.config);
        let config = if self.fresh() {
            self.can_begin(&grants)?;
            self.first_config(&grants)
        } else {
            let log = self.disk.log();
            let Some(adopted) = log.config_at(at.seq).filter(|_| log.contains(at)) else {
                let text = "no reachable node has the record of the latest membership change";
                return Err(AdminError::NoData(text.into()));
            };
            self.config_to_carry(adopted.config.clone(), &grants)
        };
        if !self.begin_term(ballot.epoch, config) {
            return Ok(Next::Wait);
        }
        Ok(Next::Go(Phase::Leading))
    }

    fn first_config(&self, nodes: &[Said]) -> ClusterConfig {
        let standing = |(node, report): &Said| {
            let member = !self.env.config().is_witness(*node);
            Standing::full(self.env.name(*node), report.incarnation, member)
        };
        let mut nodes: arrayvec::ArrayVec<_, NODES_MAX> = nodes.iter().map(standing).collect();
        nodes.sort_by_key(|n| n.name);
        ClusterConfig {
            version: 1,
            level: 0,
            nodes,
        }
    }

    /// The epoch record has to be committed, and the exports to be open.
    pub(super) fn judge_term(&mut self) -> Result<Next, AdminError> {
        if !self.role.is_primary() {
            let text = "the epoch record was not committed";
            return Err(AdminError::NoQuorum(text.into()));
        }
        if self.exports_wait() {
            // Clients may know the volumes as they are with what is not applied yet.
            self.disk.apply_now();
        }
        if !self.serving() || !self.lease_runs() || self.exports_wait() || self.admits_kept() {
            return Ok(Next::Wait);
        }
        Ok(Next::End(Ok(())))
    }
}
