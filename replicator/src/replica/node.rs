//! [`Replica`]: owns the state of all mechanisms, and connects them. Its fields are private to this
//! module, so no mechanism can reach another one through it.
//!
//! | file | job |
//! |---|---|
//! | `start` | builds the node from its recovered disks |
//! | `stop` | the steps of a clean stop |
//! | `turn`, `timers` | the steps of a turn, and when the next one is due |
//! | `routine` | the turns that only serve requests |
//! | `frames`, `commands`, `completions` | dispatch each input to its mechanism |
//! | `write_leases`, `reservation` | the events and queries for write leases and reservations |
//! | `undo` | the events and queries for the undo file, bookmarks and rewinds |
//! | `lost_blocks` | the zeroing of blocks that no node has |
//! | `service_continuity` | demotions that keep the lease, and stalled disks |
//! | `votes` | withheld votes and distrusted witnesses |
//! | `lend` | the context that each mechanism gets |
//! | `facts` | conditions, role and lease, computed from the state |
//! | `terms`, `following`, `connections` | events that concern several mechanisms |
//! | `view` | the snapshot for the status |

mod commands;
mod completions;
mod connections;
mod facts;
mod following;
mod frames;
mod lend;
mod lost_blocks;
mod reservation;
mod role;
mod routine;
mod service_continuity;
mod start;
mod stop;
mod terms;
mod timers;
mod turn;
mod undo;
mod view;
mod votes;
#[cfg(test)]
mod witness_tests;
mod write_leases;

use std::ops::Range;

use self::role::Role;
use self::routine::Routine;
use super::clients::bookmarks::Bookmarks;
use super::clients::hold::Hold;
use super::clients::lost_block::LostBlockZeroer;
use super::clients::{self, CLIENT_BLOCKS_MIN, Clients, Origin};
use super::common::append::AppendGate;
use super::common::condition::Action;
use super::common::fault::Fault;
use super::common::peers::Peers;
use super::common::resync_throttle::ResyncThrottle;
use super::common::store_reads::StoreReads;
use super::consensus::ballots::Ballots;
use super::consensus::confirmation::Confirmation;
use super::consensus::contact::ContactMeter;
use super::consensus::departure::Departure;
use super::consensus::exemption::Exemption;
use super::consensus::membership::Membership;
use super::consensus::primary_tracker::PrimaryTracker;
use super::consensus::relief::Relief;
use super::consensus::reservation::Reservations;
use super::consensus::voter::Voter;
use super::copies::block_server::BlockServer;
use super::copies::invalidate::Invalidation;
use super::copies::read_repair::ReadRepair;
use super::copies::resync::Resync;
use super::copies::verify::Verifier;
use super::volumes::VolumeChanges;
use crate::disk::{Disk, Failure, Version};
use crate::env::Env;
use crate::event::{Event, Stall};
use crate::io::*;
use crate::memory::{Memory, Purpose};
use crate::meta::volumes::Volumes;
use crate::types::*;
use crate::view::Unapplied;
use crate::wire::frame::Session;

/// How much the driver may submit at the moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capacity {
    /// The number of further client requests. At 0 the driver stops reading from its clients.
    pub requests: u32,
}

/// One node's part in one resource: a state machine without I/O, clock or randomness of its own.
///
/// # Contract
///
/// - **Turns.** The driver collects events and then reads the clock (`CLOCK_BOOTTIME`). It calls
///   [`on_event`](Self::on_event) for each event and [`end_turn`](Self::end_turn) once. Then it takes
///   all outputs with [`poll`](Self::poll) and carries them out in order. A turn without events is
///   due at [`poll_timeout`](Self::poll_timeout).
/// - **Time** never decreases from call to call.
/// - **Disk.** Every [`Output::Disk`] and [`Output::Undo`] gets exactly one [`Event::DiskDone`].
///   Operations may run and complete in any order.
/// - **Durability** is decided here: a frame that asserts durability is output only after the
///   matching completion. The driver sends every frame at once.
/// - **Connections.** Each frame carries its connection. Frames of a closed connection are ignored.
/// - **Failure.** If a durable write fails, the replica drops its clients and peers, and stays
///   failed until the process is restarted.
/// - **Bounds.** [`capacity`](Self::capacity) is the only back-pressure on clients. All payload
///   memory comes from [`Memory`], whose shares bound the rest.
/// - **Determinism.** The same inputs and seed give the same outputs, bit for bit.
#[derive(Debug)]
pub struct Replica<M: Memory> {
    env: Env<M>,
    disk: Disk<M>,
    lifecycle: Lifecycle,
    routine: Routine,

    peers: Peers,
    reads: StoreReads<M::Buffer>,
    gate: AppendGate,
    throttle: ResyncThrottle,

    role: Role<M::Buffer>,
    ballots: Ballots,
    voter: Voter,
    tracker: PrimaryTracker,
    contact: ContactMeter,
    relief: Option<Relief>,
    confirmation: Confirmation,
    membership: Membership,
    departure: Departure,
    exemption: Exemption,
    reservations: Reservations,

    clients: Clients<M::Buffer>,
    hold: Hold,
    bookmarks: Bookmarks,
    zeroer: LostBlockZeroer<M::Buffer>,
    volume_changes: VolumeChanges,

    resync: Resync,
    block_server: BlockServer<M::Buffer>,
    read_repair: ReadRepair<M::Buffer>,
    verifier: Verifier,
    invalidation: Invalidation,
}

/// The state of the node as a whole.
#[derive(Debug, Default)]
struct Lifecycle {
    /// Why the node has failed, if it has.
    failure: Option<&'static str>,
    /// Whether that failure is a [`Fault::Conflict`].
    has_conflict: bool,
    /// The operator who waits for the node to drain its journal and stop.
    stop_request: Option<AdminId>,
    /// Whether one of two data nodes hands over its vote when it stops (F4).
    hands_over_vote: bool,
    /// The node talks to no peer until this superblock version, which changes its history or
    /// incarnation, is durable.
    isolated_until: Version,
    /// Whether the node was blank when it last evaluated its peers' reports.
    was_blank: bool,
    /// Whether the driver reports that the disks do not respond.
    disks_hang: bool,
    stall: Stall,
    /// Whether a service on this host relies on the lease (L3).
    is_service_set_up: bool,
    /// The number of checksum pages that were lost since the start.
    sums_pages_lost: u32,
    /// A witness's current session (X1).
    session: Session,
    /// The operators' decisions that wait for a superblock version.
    decisions: Vec<(Version, AdminId)>,
}

impl<M: Memory> Replica<M> {
    /// Handles one event. Never fails and never blocks.
    pub fn on_event(&mut self, now: Time, event: Event<'_, M::Buffer>) {
        self.env.advance_time(now);
        if !self.is_routine_event(&event) {
            self.routine.end();
        }
        match event {
            Event::ContinueAlone(is_wanted) => {
                self.exemption
                    .configure(&mut self.env, &self.disk, &mut self.peers, is_wanted);
            }
            Event::ServiceSetUp(is_set_up) => self.lifecycle.is_service_set_up = is_set_up,
            Event::DiskStall(stall) => self.lifecycle.stall = stall,
            Event::WriterEnded(writer) => self.clients.close_writer(self.env.now(), writer),
            Event::WriterLeft(writer) => {
                let (clients, mut cx) = self.lend_clients();
                clients.release_by_writer(&mut cx, writer);
            }
            Event::ReleaseReservation => {
                let (reservations, mut cx) = self.lend_reservations();
                reservations.release(&mut cx);
            }
            Event::HandOverVote => self.lifecycle.hands_over_vote = true,
            Event::TimeOfDay(time) => self.disk.set_time_of_day(time),
            Event::Undo(change) => self.disk.change_undo(&mut self.env, change),
            Event::Client { writer, req, op } => {
                let (clients, mut cx) = self.lend_clients();
                match writer {
                    Some(writer) => clients.submit_as(&mut cx, writer, req, op),
                    None => clients.submit(&mut cx, Origin::Plain, req, op),
                }
            }
            Event::PeerKnows {
                peer,
                level,
                numbers,
            } => {
                if let Some(peer) = self.peers.get_mut(peer) {
                    peer.on_hello(level, numbers);
                }
            }
            Event::PeerUp { conn, peer } => self.on_connected(conn, peer),
            Event::PeerDown { conn } => self.on_disconnected(conn),
            Event::Frame { conn, frame, batch } => {
                let result = self.on_frame(conn, frame, batch);
                self.or_fault(result);
            }
            Event::BatchSent { conn } => {
                if let Some(peer) = self.peers.on_mut(conn) {
                    peer.on_batch_sent();
                }
            }
            Event::DiskDone { ticket, result } => self.on_disk_done(ticket, result),
            Event::DisksHang(hang) => self.lifecycle.disks_hang = hang,
            Event::Config { config, gone } => self.reconfigure(*config, gone),
            Event::Admin { id, command } => self.on_command(id, command),
        }
    }

    /// Returns the next output, or `None` when there are no more. Orders about writers come first, so
    /// that a closed connection gets no reply. The undo file's operations come last.
    pub fn poll(&mut self) -> Option<Output<M::Buffer>> {
        if let Some(event) = self.clients.next_writer_event() {
            return Some(Output::Writer(event));
        }
        self.env.take().or_else(|| {
            let (ticket, op) = self.disk.next_undo_op()?;
            Some(Output::Undo { ticket, op })
        })
    }

    /// How much the driver may submit at the moment.
    #[must_use]
    pub fn capacity(&self) -> Capacity {
        let has_memory = self.env.memory().free_blocks(Purpose::Client) >= CLIENT_BLOCKS_MIN
            || planted!(CapacityForgetsMemory);
        Capacity {
            requests: if has_memory {
                self.clients.capacity()
            } else {
                0
            },
        }
    }

    /// Whether the driver should hold back the zeroing of large ranges until the stores have caught
    /// up. The log accepts terabytes of it in a second, and applying that would stall the clients
    /// that write data.
    #[must_use]
    pub fn should_zeroing_wait(&self) -> bool {
        self.disk.has_zeroing_backlog() && self.clients.has_written_lately(self.env.now())
    }

    /// Until when some writes must wait, so that this node's stores can follow its journal.
    #[inline]
    #[must_use]
    pub fn slowed_until(&self) -> Time {
        self.disk.slowed_until()
    }

    /// The volumes that this node's stores have.
    #[must_use]
    pub fn volumes(&self) -> &Volumes {
        self.disk.volumes()
    }

    /// The number of bytes of a volume that clients may access.
    #[must_use]
    pub fn limit(&self, volume: VolumeId) -> u64 {
        clients::accessible_bytes(&self.disk, volume)
    }

    /// Whether this Primary keeps its exports closed until its stores have applied a volume change.
    #[must_use]
    pub fn exports_wait(&self) -> bool {
        self.role.leader().is_some() && self.volume_changes.closes_exports(&self.disk)
    }

    /// Lists, in order, the parts of a range for which a hole in the store does not mean zeroes.
    /// These are blocks with unapplied records, and blocks whose checksum is not that of zeroes.
    /// Never waits.
    ///
    /// To map holes, a driver must call this first and examine the store afterwards. In the other
    /// order, a write could move from this list to the store unseen. The map is a read and needs
    /// the lease. So the driver must send it only after the answer to a [`ClientOp::Flush`] that it
    /// submitted after examining the store.
    pub fn unapplied(
        &self,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> impl Iterator<Item = Unapplied> {
        self.clients.unapplied(&self.disk, volume, blocks)
    }

    /// Returns the summary of the checksums of a drained node. It spares the next start
    /// ([`recover_with`](crate::recover::recover_with)) from reading all checksums. `None` while
    /// work is in progress.
    #[must_use]
    pub fn sums_summary(&self) -> Option<Vec<u8>> {
        self.conditions()
            .allow(Action::Summarize)
            .then(|| self.disk.sums_summary())?
    }

    /// Builds a summary of the checksums while the node runs, if a start after a crash would
    /// otherwise read more than `start_bytes_max` of them. Each call examines at most `pages` pages,
    /// and the last one returns the summary. Report with [`Replica::summary_kept`] whether it was
    /// saved before calling again.
    pub fn summarize(&mut self, pages: usize, start_bytes_max: u64) -> Option<Vec<u8>> {
        self.conditions()
            .allow(Action::Summarize)
            .then(|| self.disk.summarize(pages, start_bytes_max))?
    }

    /// Reports whether the last summary from [`Replica::summarize`] is durable.
    pub fn summary_kept(&mut self, is_kept: bool) {
        self.disk.summary_kept(is_kept);
    }

    /// The memory, from which the driver allocates its buffers for requests and frames.
    pub fn memory_mut(&mut self) -> &mut M {
        self.env.memory_mut()
    }

    /// The memory, for reading its counters.
    pub fn memory(&self) -> &M {
        self.env.memory()
    }

    /// A node's name, or its number if the config has no such node.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> String {
        self.env.name_or_number(node)
    }

    /// Returns a mechanism's result, or handles its fault and returns `None`.
    fn or_fault<T>(&mut self, result: Result<T, impl Into<Fault>>) -> Option<T> {
        result.map_err(|fault| self.on_fault(fault.into())).ok()
    }

    fn on_fault(&mut self, fault: Fault) {
        match fault {
            Fault::Disconnect(conn, reason) => self.disconnect(conn, reason),
            Fault::Fatal(failure) => self.fail(failure),
            Fault::Conflict(what) => {
                self.lifecycle.has_conflict |= self.lifecycle.failure.is_none();
                self.fail(Failure { what, error: None });
            }
        }
    }

    /// Stops all work until the process is restarted.
    fn fail(&mut self, Failure { what, error }: Failure) {
        if self.lifecycle.failure.is_some() {
            return;
        }
        self.routine = Routine::default();
        let detail = error.map_or(String::new(), |e| format!(" ({e})"));
        self.env.error(format!(
            "{what}{detail}: this node stops serving and replicating until repld is restarted"
        ));
        self.ballots.cancel_all(&mut self.env, what);
        self.reservations.cancel(&mut self.env, what);
        for (_, id) in self.lifecycle.decisions.drain(..) {
            self.env.answer(id, Err(AdminError::Failed(what.into())));
        }
        self.invalidation
            .finish(&mut self.env, Err(AdminError::Failed(what.into())));
        let (verifier, mut cx) = self.lend_verifier();
        verifier.abort(&mut cx);
        self.step_down();
        self.disconnect_all(DropReason::Failed);
        self.lifecycle.failure = Some(what);
    }
}
