//! The state machine of one node's part in one resource. The rules are those of `docs/internals/protocol.md`; comments name them.
//!
//! | file | concern |
//! |---|---|
//! | `dispatch` | events, to whoever is concerned |
//! | `clients` | requests of clients: writes from arrival to answer (`requests`), what is read for them (`reads`), those that come before this node is Primary (`early`), and writes held for an operator (`hold`) |
//! | `leader` | being Primary: lease, commit, demotion |
//! | `membership` | changing who votes and whose journals count |
//! | `follower` | being Secondary: the Primary's log |
//! | `ballots`, `election` | asking the others and having an epoch promised; to become Primary (`candidate`, `force`), or so that a node commits nothing more (`fence`) |
//! | `voter`, `promises` | what this node promises to others, once that is durable |
//! | `seen` | what is known of Primaries and epochs |
//! | `peers`, `feed` | connections and reports, and a config that changed; giving peers the log |
//! | `reads` | checked reads of the stores, for whoever needs blocks |
//! | `patches`, `repair` | good copies of bad blocks: which there are, and how they are had from peers |
//! | `resync`, `serve` | getting what is past a Primary's journal; telling peers what blocks hold |
//! | `verify` | comparing all copies, by their checksums |
//! | `volumes` | volumes that grow, shrink, come and go |
//! | `witness` | voters without a log |
//! | `status` | the view |

mod ballots;
mod candidate;
mod clients;
mod disks;
mod dispatch;
mod election;
mod fence;
mod follower;
mod force;
mod leader;
mod life;
mod membership;
mod pace;
mod patches;
mod peers;
mod promises;
mod reads;
mod renewal;
mod repair;
mod resync;
mod role;
mod seen;
mod serve;
mod shortfall;
mod status;
mod verify;
mod volumes;
mod voter;
mod witness;

pub use self::role::INCOMING_MAX;
pub use crate::config::{AckPolicy, OnNoQuorum, ReplicaConfig, WithoutRoom};

use self::ballots::Ballots;
use self::clients::Clients;
use self::life::Life;
use self::membership::state::Members;
use self::peers::state::Peer;
use self::promises::Promises;
use self::reads::Reads;
use self::resync::progress::Resync;
use self::role::Role;
use self::seen::Seen;
use self::serve::queue::Serves;
use self::verify::state::Verify;
use self::volumes::state::VolumeChanges;
use crate::disk::Disk;
use crate::env::Env;
use crate::io::*;
use crate::journal::log::TableAt;
use crate::memory::{Memory, Purpose};
use crate::recover::Recovered;
use crate::types::*;

pub use crate::disk::UNAPPLIED_MAX;

/// Client memory below which no further requests are taken, in blocks. What the driver allocates of it for payloads that it has not
/// handed in has to leave as much, or they could never be handed in.
pub const CLIENT_BLOCKS_MIN: u32 = 128;

/// What the driver may hand in right now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capacity {
    /// How many more client requests are taken. At 0 the driver stops reading requests from its clients.
    pub requests: u32,
}

/// One node's part in one resource: a state machine without I/O, clock or randomness of its own.
///
/// # Contract
///
/// - **A turn.** The driver reaps what happened, reads the clock (`CLOCK_BOOTTIME`, after reaping), calls [`handle`](Self::handle) for each
///   event, then [`end_turn`](Self::end_turn) once, then takes all outputs with [`poll`](Self::poll) and carries them out in that order.
///   When [`poll_timeout`](Self::poll_timeout) passes with nothing to handle, a turn without events is due.
/// - **Time** never decreases from call to call.
/// - **Disk.** Every [`Output::Disk`] gets exactly one [`Input::DiskDone`]; they may come in any order. No order among operations in flight
///   is relied upon.
/// - **Durability** is decided here: a frame that asserts something durable is put out only after the completion that made it so
///   was handled. The driver sends whatever it sees, at once.
/// - **Connections.** Frames carry the connection they came on; those of a connection that is gone are ignored.
/// - **Failure.** A durable write that fails is final: the replica drops its clients and peers and stays
///   failed until the process is restarted.
/// - **Bounds.** [`capacity`](Self::capacity) is the only back-pressure towards clients; memory comes from [`Memory`] alone, whose shares
///   bound the rest.
/// - **Determinism.** The same inputs and seed give the same outputs, bit for bit.
#[derive(Debug)]
pub struct Replica<M: Memory> {
    env: Env<M>,
    life: Life,
    disk: Disk<M>,
    reads: Reads<M::Buffer>,
    serves: Serves<M::Buffer>,
    verify: Verify,
    resync: Option<Resync>,
    volume_changes: VolumeChanges,

    peers: Vec<Peer>,
    clients: Clients<M::Buffer>,
    role: Role<M::Buffer>,
    ballots: Ballots,
    members: Members,

    promises: Promises,
    seen: Seen,
}

impl<M: Memory> Replica<M> {
    /// Starts a node, as Secondary, from what was recovered from its disks. `seed` is 32 bytes of randomness, for
    /// identities and pauses.
    ///
    /// # Panics
    /// If `memory` can not even hold the superblock, or the config has no such node.
    pub fn open(
        config: ReplicaConfig,
        mut recovered: Recovered,
        memory: M,
        now: Time,
        seed: [u8; 32],
    ) -> Self {
        assert!(usize::from(config.me.0) < config.nodes.len());
        let Recovered {
            sums_found,
            sums_forgotten,
            staged_forgotten,
            strange,
            ..
        } = recovered;
        let (staged, scanned) = (recovered.staged.take(), &recovered.scanned);
        let demoted = scanned.demoted;
        let (end, seen) = (scanned.end, scanned.seen);
        let epochs = scanned.parts.epochs.last().map(|e| e.epoch);
        let configs = scanned.parts.configs.last().map(|c| c.at.epoch);
        let primary_epoch = epochs.max(configs).unwrap_or_default();
        let mut env = Env::new(config, memory, now, seed);
        let mut disk = Disk::open(&mut env, recovered);
        if planted!(ForgottenPromise) {
            disk.update_superblock(|sb| sb.promised = primary_epoch);
        }
        let (superblock, log) = (disk.superblock(), disk.log());
        let inconsistent = superblock.resync.is_some_and(|r| r.in_place);
        let volumes = TableAt {
            at: log.applied_volumes_at(),
            volumes: log.applied_volumes().clone(),
        };
        let base = log.applied_id().seq;
        let resync = if strange.any() {
            // The superblock keeps saying what is so with this node's own stores: they may only be somewhere else.
            let pages_max = disk.sums().keeps_at_most();
            Some(Resync::empty(0, true, pages_max, base, volumes))
        } else {
            let found = superblock.resync.zip(staged);
            found.map(|(mark, stage)| Resync::new(0, &mark, stage, base, volumes))
        };
        let peers = env.nodes().filter(|n| *n != env.me());
        let peers = peers.map(Peer::new).collect();
        let requests_max = env.config().requests_max;
        let clients = Clients::new(requests_max);
        // Each may read both of its ends; a peer's question and a verification read as well.
        let reads_max = 2 * requests_max as usize + 16;
        let mut replica = Self {
            reads: Reads::new(reads_max),
            serves: Serves::new(),
            verify: Verify::default(),
            resync,
            peers,
            clients,
            role: Role::Secondary(None),
            life: Life::new(sums_found.lost),
            volume_changes: VolumeChanges::default(),
            ballots: Ballots::default(),
            members: Members::default(),
            promises: Promises::new(),
            // A demote record says nothing of whoever was promised a later epoch: that one's lease may run.
            seen: Seen::new(
                now,
                primary_epoch,
                superblock.promised,
                demoted && superblock.promised <= log.tail().id.epoch,
            ),
            env,
            disk,
        };
        if inconsistent && replica.disk.superblock().replaced != 0 {
            // What its log has past the applied record may be in the table of checksums and not in the stores, or the other way.
            replica.disk.doubt_unapplied();
        }
        let tail = replica.disk.log().tail().id;
        let mut text = format!(
            "the log was recovered up to record {tail} (committed {}, applied {}); recovery case \
             {}: {:?} at the end, {:?}",
            replica.disk.committed(),
            replica.disk.log().applied_id().seq,
            end.label,
            seen,
            end.decision,
        );
        if replica.is_witness() {
            text = format!(
                "started as a witness, with the membership of record {}",
                replica.kept()
            );
        }
        replica.env.info(text);
        if replica.damaged() {
            let text = "acknowledged records are damaged or missing on this node: it does not \
                 count until it has caught up";
            replica.env.error(text.into());
        }
        if strange.any() {
            let text = "a store is not the one that this node wrote: this node is Inconsistent, and writes nothing to its stores";
            replica.env.error(text.into());
        }
        if sums_forgotten {
            replica.env.error(
                "the checksum file is older than the metadata: its disk lost writes, or an old \
                 file was restored. Blocks that do not match it are compared with the peers' \
                 copies"
                    .into(),
            );
        }
        replica.take_up_resync(staged_forgotten);
        if staged_forgotten {
            let text = "the index of the staged resync data is incomplete: restarting the resync";
            replica.env.warn(text.into());
        }
        if sums_found.lost > 0 {
            replica.env.error(format!(
                "{} checksum pages are damaged beyond repair: their blocks are not checked until \
                 they are rewritten or verified against a peer",
                sums_found.lost
            ));
        }
        replica
    }

    /// Takes one event. Never fails, never blocks.
    pub fn handle(&mut self, now: Time, input: Input<'_, M::Buffer>) {
        self.env.time_is(now);
        match input {
            Input::Client { req, op } => self.client(req, op),
            Input::PeerUp { conn, peer } => self.peer_up(conn, peer),
            Input::PeerKnows {
                peer,
                level,
                numbers,
            } => {
                if let Some(peer) = self.peer_mut(peer) {
                    peer.knows(level, numbers);
                }
            }
            Input::Config { config, gone } => self.config_is(*config, gone),
            Input::PeerDown { conn } => self.peer_gone(conn),
            Input::Frame { conn, frame, batch } => self.frame(conn, frame, batch),
            Input::BatchSent { conn } => self.batch_sent(conn),
            Input::DiskDone { ticket, result } => self.disk_done(ticket, result),
            Input::DisksHang(hang) => self.life.hang_disks(hang),
            Input::Admin { id, command } => self.admin(id, command),
        }
    }

    /// Ends a turn: whatever its events made possible is done now, and the open batch leaves.
    pub fn end_turn(&mut self, now: Time) {
        self.env.time_is(now);
        if self.life.failed().is_some() {
            self.pump_drain();
            return;
        }
        self.pump_unchecked();
        self.pump_silence();
        self.pump_renewal();
        self.pump_incoming();
        self.pump_owed();
        self.pump_follower();
        self.pump_ballots();
        self.pump_commit();
        self.pump_membership();
        self.pump_volumes();
        self.pump_leader();
        self.pump_hold();
        self.pump_repairs();
        self.pump_all_parked();
        self.pump_early();
        self.end_batch();
        self.disk.write_journal(&mut self.env);
        self.pump_feeds();
        self.pump_serves();
        self.pump_verify();
        self.pump_resync();
        self.pump_reads();
        self.pump_ready();
        self.pump_no_quorum();
        self.reads.patches.forget_found();
        self.pump_jobs();
        let staged = self.resync.as_mut().map(|r| r.staged().1);
        self.disk.evict(&self.env, staged);
        self.pump_drain();
        self.disk.write_superblock(&mut self.env);
    }

    fn pump_drain(&mut self) {
        let Some(id) = self.life.drain() else { return };
        let strange = self.disk.foreign_stores().any();
        let applied = self.disk.all_applied() || strange || planted!(DrainBeforeApplied);
        let rests = self.disk.is_settled() || self.disk.merge_lacks_room();
        let result = match self.life.failed() {
            Some(reason) => Err(AdminError::Failed(reason.into())),
            None if !self.role.is_primary() && applied && rests => Ok(()),
            None => return,
        };
        self.life.end_drain();
        self.env.answer(id, result);
    }

    /// The next thing to do; `None` when all is given out.
    pub fn poll(&mut self) -> Option<Output<M::Buffer>> {
        self.env.take()
    }

    /// When a turn is due even if nothing happens.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        if self.life.failed().is_some() {
            return None;
        }
        [
            self.leader_timeout(),
            self.silence_timeout(),
            self.disk.timeout(self.env.now()),
            self.ballots.timeout(self.env.now(), self.demoting()),
            self.hold_timeout(),
            self.serves.timeout(),
            self.verify.timeout(),
            self.resync_timeout(),
            self.reads.patches.timeout(),
            self.membership_timeout(),
            self.renewal_timeout(),
            self.change_timeout(),
            self.early_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// How much more the driver may hand in.
    #[must_use]
    pub fn capacity(&self) -> Capacity {
        let has_memory = self.env.memory().free_blocks(Purpose::Client) >= CLIENT_BLOCKS_MIN;
        let offers = has_memory || planted!(CapacityForgetsMemory);
        Capacity {
            requests: if offers { self.clients.offers() } else { 0 },
        }
    }

    /// Once it is drained: what lets the next start ([`recover_with`](crate::recover::recover_with)) do without reading all checksums. `None`
    /// if something is under way.
    #[must_use]
    pub fn sums_summary(&self) -> Option<Vec<u8>> {
        let rests = self.resync.is_none() && self.life.failed().is_none() && !self.is_witness();
        rests.then(|| self.disk.sums_summary()).flatten()
    }

    /// While it runs: what lets a start after a crash do without reading all checksums. Each call looks at no more than `pages` of their pages;
    /// the one that is through returns it, unless nothing has changed. Say with [`Replica::summary_kept`] whether that is durable, in
    /// the place of what was there, before the next call.
    pub fn summarize(&mut self, pages: usize) -> Option<Vec<u8>> {
        let rests = self.resync.is_none() && self.life.failed().is_none() && !self.is_witness();
        rests.then(|| self.disk.summarize(pages)).flatten()
    }

    /// Whether what [`Replica::summarize`] gave last is durable.
    pub fn summary_kept(&mut self, is_kept: bool) {
        self.disk.summary_kept(is_kept);
    }

    /// Lends the memory, for the driver's own buffers: requests and frames.
    pub fn memory_mut(&mut self) -> &mut M {
        self.env.memory_mut()
    }

    /// Lends the memory for looking.
    pub fn memory(&self) -> &M {
        self.env.memory()
    }

    /// A durable write failed, or an invariant of the data does not hold: this node steps aside for good.
    fn fail(&mut self, reason: &'static str, error: Option<DiskError>) {
        if self.life.failed().is_some() {
            return;
        }
        let detail = error.map_or(String::new(), |e| format!(" ({e})"));
        self.env.error(format!(
            "{reason}{detail}: this node stops serving and replicating until repld is restarted"
        ));
        self.end_ballots(|_| true, &Err(AdminError::Failed(reason.into())));
        self.end_renewal(Err(AdminError::Failed(reason.into())));
        self.end_verify(false);
        if self.role.is_primary() {
            self.step_down();
        }
        self.drop_early("this node has failed");
        self.give_up_all(DropReason::Failed);
        self.life.fail(reason);
    }
}
