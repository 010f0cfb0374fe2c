//! Three cores in one thread, with a virtual clock, and with disks and links that answer at once.
//!
//! The events reach the Primary as they do at depth 1. A write takes four turns: the request, the
//! local journal, and each peer's acknowledgement. A read takes two: the request and the store.

use std::collections::VecDeque;
use std::fs::File;
use std::hint::black_box;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::rc::Rc;

use data_path::reactor::pool::{Pool, PoolBuffer};
use data_path::reactor::ring::{Medium, Ring, Target};
use data_path::reactor::sizes;
use replicator::event::Event;
use replicator::io::{AdminCommand, ClientOp, DiskError, DiskOp, Output, WriteData};
use replicator::memory::{Buffer, Memory, Purpose};
use replicator::meta::config::Name;
use replicator::meta::label::{FormatParams, format_node};
use replicator::meta::superblock::VolumeRecord;
use replicator::recover::{BlockRead, recover};
use replicator::types::*;
use replicator::wire::hello::FEATURE_LEVEL;
use replicator::wire::numbers::Numbers;
use replicator::{AckPolicy, OnNoQuorum, Replica, ReplicaConfig, WithoutRoom};

const NAMES: [&str; 3] = ["a", "b", "c"];
const PRIMARY: usize = 0;
const VOLUME_BLOCKS: u64 = 262_144;
/// The blocks at the start of the volume that are written before they are read.
const FILLED_BLOCKS: u64 = 256;
const JOURNAL_BYTES: u64 = 128 << 20;
const MEMORY_BYTES: u64 = 256 << 20;

/// The virtual time between two turns.
const TURN_NANOS: u64 = 50_000;

/// Every block has these contents, so a store needs only one.
static BLOCK: [u8; BLOCK_BYTES] = [0x5a; BLOCK_BYTES];

type Inputs = Vec<Event<'static, PoolBuffer>>;

/// A disk that starts with these bytes, and reads as zeroes after them.
struct Image(Vec<u8>);

impl BlockRead for Image {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let bytes = self.0.get(offset as usize..).unwrap_or_default();
        let (known, rest) = buffer.split_at_mut(bytes.len().min(buffer.len()));
        known.copy_from_slice(&bytes[..known.len()]);
        rest.fill(0);
        Ok(())
    }
}

/// A temporary file. It is read through a ring, because only the kernel can fill a buffer to which
/// the core keeps a handle.
struct Scratch {
    file: File,
    descriptor: Rc<OwnedFd>,
    ring: Ring<()>,
}

impl Scratch {
    fn with(bytes: &[u8]) -> Self {
        let file = tempfile::tempfile().expect("a temporary file");
        file.write_all_at(bytes, 0).expect("room for it");
        Self {
            descriptor: Rc::new(file.try_clone().expect("a descriptor").into()),
            file,
            ring: Ring::new(4).expect("io_uring"),
        }
    }

    fn write(&self, mut offset: u64, parts: &[PoolBuffer]) {
        for bytes in parts.iter().map(Buffer::bytes) {
            self.file.write_all_at(bytes, offset).expect("room for it");
            offset += bytes.len() as u64;
        }
    }

    fn read(&mut self, offset: u64, buffer: PoolBuffer) {
        let (file, medium, bytes) = (&self.descriptor, Medium::Disk, buffer.bytes().len());
        self.ring
            .read((), Target { file, medium }, offset, (buffer, 0, bytes));
        let mut ended = Vec::new();
        while ended.is_empty() {
            self.ring.enter(None).expect("the ring works");
            self.ring.reap(&mut ended);
        }
        assert_eq!(ended[0].result, Ok(bytes as u32));
    }
}

struct Node {
    core: Replica<Pool>,
    journal: Scratch,
    store: Scratch,
}

impl Node {
    fn new(me: usize, now: Time) -> Self {
        let name = |text: &str| Name::from(text).expect("a short name");
        let (meta, label) = format_node(&FormatParams {
            resource: name("bench"),
            node: name(NAMES[me]),
            incarnation: Incarnation(1 + me as u128),
            journal_bytes: JOURNAL_BYTES,
            volumes: vec![VolumeRecord {
                name: name("volume"),
                bytes: VOLUME_BLOCKS * BLOCK_BYTES_U64,
            }],
            seed: false,
        });
        let config = ReplicaConfig {
            resource: name("bench"),
            nodes: NAMES.map(name).into(),
            witnesses: Vec::new(),
            me: NodeId(me as u8),
            lease_ms: 1000,
            on_no_quorum: OnNoQuorum::SuspendIo,
            ack: AckPolicy::Majority,
            requests_max: 256,
            drop_after_ms: 3000,
            without_room: WithoutRoom::Wait,
            level_min: replicator::wire::hello::LEVEL_MIN,
        };
        let (journal, store) = (Scratch::with(&label), Scratch::with(&BLOCK));
        let [mut meta, mut label, mut sums] = [meta, label, Vec::new()].map(Image);
        let recovered = recover(&mut meta, &mut label, &mut sums, &config).expect("formatted");
        let pool = Pool::new(&sizes(MEMORY_BYTES)).expect("memory");
        let core = Replica::open(config, recovered, pool, now, [me as u8; 32]);
        Self {
            core,
            journal,
            store,
        }
    }

    fn perform(&mut self, op: DiskOp<PoolBuffer>) {
        match op {
            DiskOp::JournalWrite { offset, parts } => self.journal.write(offset, &parts),
            DiskOp::JournalRead { offset, buffer } => self.journal.read(offset, buffer),
            DiskOp::StoreRead { buffer, .. } => self.store.read(0, buffer),
            _ => {}
        }
    }
}

/// A cluster of three nodes.
pub(crate) struct Trio {
    nodes: [Node; 3],
    now: Time,
    /// The turns that are due, each with its node. A connection's id is the peer's number.
    turns: VecDeque<(usize, Inputs)>,
    outputs: Vec<Output<PoolBuffer>>,
    is_measuring: bool,
    replies: u64,
    random: u64,
}

impl Trio {
    /// Returns a cluster whose first blocks are written and applied.
    pub(crate) fn filled() -> Self {
        let now = Time(1_000_000_000);
        let mut trio = Self {
            nodes: [0, 1, 2].map(|me| Node::new(me, now)),
            now,
            turns: VecDeque::new(),
            outputs: Vec::with_capacity(4096),
            is_measuring: false,
            replies: 0,
            random: 0,
        };
        for node in 0..NAMES.len() {
            let peers = (0..NAMES.len()).filter(|peer| *peer != node);
            trio.turns
                .push_back((node, peers.flat_map(connect).collect()));
        }
        let (id, deadline) = (AdminId(1), now.after(60_000_000_000));
        let command = AdminCommand::Promote { deadline };
        trio.turns
            .push_back((PRIMARY, vec![Event::Admin { id, command }]));
        trio.idle_until(|core| core.view().serving);
        (0..FILLED_BLOCKS).for_each(|block| trio.request(write(block)));
        trio.apply_all();
        trio.is_measuring = true;
        trio
    }

    /// Waits until the Primary's store has all writes.
    pub(crate) fn apply_all(&mut self) {
        self.idle_until(|core| core.view().applied == core.view().admitted);
    }

    pub(crate) fn write_at_random(&mut self) {
        let block = self.random_block();
        self.request(write(block));
    }

    pub(crate) fn read_at_random(&mut self) {
        let offset = self.random_block() % FILLED_BLOCKS * BLOCK_BYTES_U64;
        self.request(ClientOp::Read {
            volume: VolumeId(0),
            offset,
            length: BLOCK_BYTES as u32,
        });
    }

    fn random_block(&mut self) -> u64 {
        let scaled = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = scaled.wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % VOLUME_BLOCKS
    }

    /// Submits one request, and runs all turns that follow from it.
    fn request(&mut self, op: ClientOp<'static, PoolBuffer>) {
        let req = ReqId(self.replies);
        self.turns.push_back((
            PRIMARY,
            vec![Event::Client {
                writer: None,
                req,
                op,
            }],
        ));
        self.run_turns();
        while self.replies == req.0 {
            self.wait();
        }
    }

    fn idle_until(&mut self, holds: impl Fn(&Replica<Pool>) -> bool) {
        self.run_turns();
        while !holds(&self.nodes[PRIMARY].core) {
            self.wait();
        }
    }

    /// Lets the time pass until the next timer, and runs the turns that follow from it.
    fn wait(&mut self) {
        let timers = (0..NAMES.len()).filter_map(|n| Some((self.nodes[n].core.poll_timeout()?, n)));
        let (at, node) = timers.min().expect("every node has a keepalive");
        assert!(at < Time(600_000_000_000), "the cluster is stuck");
        self.now = self.now.max(at);
        self.turns.push_back((node, Vec::new()));
        self.run_turns();
    }

    fn run_turns(&mut self) {
        while let Some((node, mut inputs)) = self.turns.pop_front() {
            self.now = self.now.after(TURN_NANOS);
            let is_measured = self.is_measuring && node == PRIMARY;
            let run = if is_measured { measured } else { turn };
            let (core, mut outputs) = (
                &mut self.nodes[node].core,
                std::mem::take(&mut self.outputs),
            );
            run(core, self.now, &mut inputs, &mut outputs);
            self.carry_out(node, &mut outputs);
            self.outputs = outputs;
        }
    }

    fn carry_out(&mut self, node: usize, outputs: &mut Vec<Output<PoolBuffer>>) {
        let (mut sent, mut completions) = (Vec::new(), Vec::new());
        for output in outputs.drain(..) {
            match output {
                Output::Disk { ticket, op } => {
                    self.nodes[node].perform(op);
                    let result = Ok(());
                    completions.push(Event::DiskDone { ticket, result });
                }
                Output::Send { conn, frame, batch } => {
                    let peer = conn.0 as usize;
                    let batch = batch.map(|batch| {
                        completions.push(Event::BatchSent { conn });
                        let memory = self.nodes[peer].core.memory_mut();
                        let mut copy = memory.alloc(Purpose::Peer, batch.blocks()).expect("room");
                        copy.bytes_mut().copy_from_slice(batch.bytes());
                        copy
                    });
                    let conn = ConnId(node as u64);
                    sent.push((peer, vec![Event::Frame { conn, frame, batch }]));
                }
                Output::Reply { result, .. } => {
                    result.expect("no request fails");
                    self.replies += 1;
                }
                Output::Drop { reason, .. } => panic!("a connection is closed: {reason}"),
                _ => {}
            }
        }
        self.turns.extend(sent);
        if !completions.is_empty() {
            self.turns.push_back((node, completions));
        }
    }
}

fn connect(peer: usize) -> [Event<'static, PoolBuffer>; 2] {
    let (conn, peer) = (ConnId(peer as u64), NodeId(peer as u8));
    let (level, numbers) = (FEATURE_LEVEL, Numbers::default());
    let hello = Event::PeerKnows {
        peer,
        level,
        numbers,
    };
    [hello, Event::PeerUp { conn, peer }]
}

fn write(block: u64) -> ClientOp<'static, PoolBuffer> {
    ClientOp::Write {
        volume: VolumeId(0),
        offset: block * BLOCK_BYTES_U64,
        length: BLOCK_BYTES as u32,
        data: WriteData::Borrowed(&BLOCK),
    }
}

/// Makes the calls that the data thread makes in every turn.
#[inline(never)]
fn turn(
    core: &mut Replica<Pool>,
    now: Time,
    inputs: &mut Inputs,
    outputs: &mut Vec<Output<PoolBuffer>>,
) {
    for input in inputs.drain(..) {
        core.on_event(now, input);
    }
    core.end_turn(now);
    outputs.extend(std::iter::from_fn(|| core.poll()));
    black_box((core.acknowledged(), core.poll_timeout()));
}

/// Runs a turn whose instructions are counted.
#[inline(never)]
pub(crate) fn measured(
    core: &mut Replica<Pool>,
    now: Time,
    inputs: &mut Inputs,
    outputs: &mut Vec<Output<PoolBuffer>>,
) {
    turn(core, now, inputs, outputs);
    // Without a further statement, the compiler would merge this function with `turn`.
    black_box(());
}
