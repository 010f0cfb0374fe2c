//! A bench for testing one mechanism without a cluster: one node's disks in memory, and two peers
//! that the test plays.

use std::ops::Range;

use super::common::append::{Control, append_control};
use super::common::condition::Conditions;
use super::common::peer::Peer;
use super::common::peers::Peers;
use super::common::repairs::{Demand, Filled, RepairIo, RepairState, Repairs};
use super::common::role::{FollowerView, RoleView, TermView, Upstream};
use super::common::store_reads::{BlockBuffer, Reader, StoreReads};
use crate::config::ReplicaConfig;
pub(super) use crate::disk::tests::rig::{Bytes, Heap};
use crate::disk::tests::rig::{Rig, fill};
use crate::env::For;
use crate::io::{AdminResult, Output};
use crate::journal::batch::Kind;
use crate::journal::testing::{HISTORY, UUID, config};
use crate::memory::Buffer;
use crate::meta::config::{ClusterConfig, ConfigAt, Name, Standing};
use crate::meta::fences::FenceMarks;
use crate::store::sums::BlockSum;
use crate::types::*;
use crate::wire::frame::{EpochHistory, Frame, Mend, Report};

pub(super) const VOLUME: VolumeId = VolumeId(0);
/// The connections to the nodes "b" and "c". The node on the bench is "a".
pub(super) const B: ConnId = ConnId(1);
pub(super) const C: ConnId = ConnId(2);

pub(super) fn node_on(conn: ConnId) -> NodeId {
    if conn == B { NodeId(1) } else { NodeId(2) }
}

pub(super) fn first_config() -> ConfigAt {
    let at = RecordId {
        epoch: Epoch(1),
        seq: Seq(0),
    };
    ConfigAt {
        at,
        config: config(1),
    }
}

/// A config in which all three nodes vote, and those in `names` are members.
pub(super) fn with_members(names: &[&str]) -> ClusterConfig {
    let mut config = config(1);
    for node in &mut config.nodes {
        node.member = names.contains(&node.name.as_str());
    }
    config
}

/// A config with a voter for each letter. Capitals are members: "ABc" has two members and a third
/// voter.
pub(super) fn config_of(letters: &str) -> ClusterConfig {
    let standing = |letter: char| {
        let name = letter.to_ascii_lowercase();
        let incarnation = Incarnation(u128::from(name) - u128::from('a') + 1);
        Standing::full(
            Name::from(&name.to_string()).unwrap(),
            incarnation,
            letter.is_uppercase(),
        )
    };
    ClusterConfig {
        nodes: letters.chars().map(standing).collect(),
        ..config(1)
    }
}

/// A block that is filled with one byte.
pub(super) fn block_of(byte: u8) -> Bytes {
    Bytes::new(vec![byte; BLOCK_BYTES])
}

pub(super) fn sum_of(block: u64, byte: u8) -> BlockSum {
    BlockSum::of(VOLUME, block, block_of(byte).bytes())
}

pub(super) struct Bench {
    pub(super) rig: Rig,
    pub(super) peers: Peers,
    pub(super) reads: StoreReads<Bytes>,
    pub(super) repairs: NoCopies,
    /// Starts as an established Primary.
    pub(super) role: RoleView,
    pub(super) conditions: Conditions,
}

impl Bench {
    pub(super) fn new() -> Self {
        let mut rig = Rig::new(1);
        rig.disk.adopt_config(first_config());
        let mut peers = Peers::default();
        peers.add_configured(&rig.env);
        for conn in [B, C] {
            let peer = peers.get_mut(node_on(conn)).unwrap();
            peer.on_connected(conn, rig.env.now());
            peer.on_report(
                Box::new(report(Incarnation(u128::from(node_on(conn).0) + 1))),
                RecordId::NONE,
            );
        }
        let term = TermView {
            epoch: Epoch(1),
            is_established: true,
            ..TermView::default()
        };
        Self {
            rig,
            peers,
            reads: StoreReads::with_capacity(4),
            repairs: NoCopies::default(),
            role: RoleView::Leader(term),
            conditions: Conditions::default(),
        }
    }

    /// Like [`Self::new`], with `config` as the committed config.
    pub(super) fn with_config(config: ClusterConfig) -> Self {
        let (mut bench, at) = (Self::new(), first_config().at);
        bench.rig.disk.adopt_config(ConfigAt { at, config });
        bench
    }

    /// Changes the node's settings.
    pub(super) fn adjust(&mut self, change: impl FnOnce(&mut ReplicaConfig)) {
        let mut config = self.rig.env.config().clone();
        change(&mut config);
        self.rig.env.set_config(config, Vec::new());
    }

    pub(super) fn peer(&mut self, conn: ConnId) -> &mut Peer {
        self.peers.get_mut(node_on(conn)).unwrap()
    }

    pub(super) fn disconnect(&mut self, conn: ConnId) {
        let now = self.rig.env.now();
        self.peer(conn).on_disconnected(now);
    }

    /// Lets time pass, in which no disk operation completes.
    pub(super) fn pass(&mut self, ns: u64) {
        let env = &mut self.rig.env;
        env.advance_time(env.now().after(ns));
    }

    /// Appends an uncommitted control record.
    pub(super) fn append_control(&mut self, epoch: Epoch, record: Control<'_>) -> RecordId {
        append_control(&mut self.rig.env, &mut self.rig.disk, epoch, record).unwrap()
    }

    /// Runs until the log and the committed floor are durable.
    pub(super) fn persist(&mut self) {
        self.run_until(|rig| rig.disk.journal_is_durable());
        let version = self.rig.disk.schedule_superblock_write();
        self.run_until(|rig| rig.disk.is_version_durable(version));
    }

    pub(super) fn run_until(&mut self, is_done: impl Fn(&Rig) -> bool) {
        for _ in 0..1000 {
            if is_done(&self.rig) {
                return;
            }
            self.rig.run(1);
        }
        panic!("the disk does not finish its writes");
    }

    /// Makes the node a follower of "b", which has committed through `primary_committed`.
    pub(super) fn follow(&mut self, primary_committed: Seq) {
        self.role = RoleView::Follower(FollowerView {
            upstream: Upstream {
                conn: B,
                node: node_on(B),
                epoch: Epoch(1),
            },
            matched: self.rig.disk.log().tail().id.seq,
            primary_committed,
            primary_tail: primary_committed,
            is_caught_up: true,
            is_term_over: false,
        });
    }

    /// Appends an uncommitted write of one block. Returns the byte that fills it.
    pub(super) fn append(&mut self, block: u64) -> u8 {
        self.rig.append(&[(Kind::Write, block, 1)]);
        fill(self.rig.disk.log().tail().id.seq.0, block)
    }

    /// Like [`Self::append`], and also commits and applies the write.
    pub(super) fn write(&mut self, block: u64) -> u8 {
        let byte = self.append(block);
        self.rig.commit(self.rig.disk.log().tail().id.seq);
        self.rig.disk.apply_now();
        self.rig.settle();
        byte
    }

    /// Lets 20 ms pass, in which some disk operations complete. Returns the finished store reads.
    pub(super) fn tick(&mut self) -> Vec<(Reader, BlockBuffer<Bytes>)> {
        self.rig.run(1);
        let Rig {
            env,
            disk,
            completions,
            ..
        } = &mut self.rig;
        completions.retain(|&(purpose, result)| {
            let For::Read {
                read, first, end, ..
            } = purpose
            else {
                return true;
            };
            self.reads
                .on_completion(env, disk, read, first..end, result);
            false
        });
        std::iter::from_fn(|| self.reads.poll(env, disk)).collect()
    }

    /// Takes the frames that were sent before the last tick.
    pub(super) fn sent(&mut self) -> Vec<(ConnId, Frame, Option<Bytes>)> {
        let sends = self
            .rig
            .outputs
            .extract_if(.., |o| matches!(o, Output::Send { .. }));
        let parts = sends.filter_map(|output| match output {
            Output::Send { conn, frame, batch } => Some((conn, frame, batch)),
            _ => None,
        });
        parts.collect()
    }

    /// Takes all frames that were sent so far, without a tick.
    pub(super) fn sent_so_far(&mut self) -> Vec<(ConnId, Frame, Option<Bytes>)> {
        let rig = &mut self.rig;
        let queued: Vec<_> = std::iter::from_fn(|| rig.env.take()).collect();
        for output in queued {
            match output {
                Output::Disk { .. } => rig.env.put(output),
                Output::Log(line) => rig.logged.push(line.message.text),
                other => rig.outputs.push(other),
            }
        }
        self.sent()
    }

    /// Like [`Self::sent_so_far`], without the batches.
    pub(super) fn frames(&mut self) -> Vec<(ConnId, Frame)> {
        let sent = self.sent_so_far().into_iter();
        sent.map(|(conn, frame, _)| (conn, frame)).collect()
    }

    /// The answers that operators got before the last tick.
    pub(super) fn answers(&self) -> Vec<AdminResult> {
        let results = self.rig.outputs.iter().filter_map(|output| match output {
            Output::AdminReply { result, .. } => Some(result.clone()),
            _ => None,
        });
        results.collect()
    }
}

fn report(incarnation: Incarnation) -> Report {
    Report {
        token: 0,
        granted: Epoch(0),
        uuid: UUID,
        history: HISTORY,
        incarnation,
        promised: Epoch(1),
        promised_to: None,
        tail: RecordId::NONE,
        committed: Seq(0),
        journal_floor: Seq(1),
        you_acked: RecordId::NONE,
        lease_wait_ms: 0,
        fresh: false,
        serving: false,
        primary: false,
        candidate: false,
        damaged: false,
        inconsistent: false,
        demoted: Epoch(0),
        config: Some(first_config()),
        epochs: EpochHistory::new(),
        fences: FenceMarks::default(),
        volumes: 0,
    }
}

/// Stands in for read repair in a cluster where no peer has a good copy.
#[derive(Default)]
pub(super) struct NoCopies {
    /// The replacements that a verification has ordered.
    pub(super) orders: Vec<Mend>,
}

impl Repairs<Heap> for NoCopies {
    fn fill(
        &mut self,
        _: &mut RepairIo<'_, Heap>,
        blocks: &mut BlockBuffer<Bytes>,
        _: Demand,
    ) -> Filled {
        let mut filled = Filled::default();
        blocks
            .bad()
            .for_each(|block| filled.lost.add(blocks.index_of(block), 1));
        filled
    }

    fn start(&mut self, _: &mut RepairIo<'_, Heap>, _: VolumeId, _: u64) -> bool {
        true
    }

    fn replace(&mut self, _: &mut RepairIo<'_, Heap>, order: Mend) {
        self.orders.push(order);
    }

    fn state(&self, _: VolumeId, _: u64) -> Option<RepairState> {
        None
    }

    fn overlaps(&self, _: VolumeId, _: Range<u64>) -> bool {
        false
    }

    fn forget_losses(&mut self) {}
}
