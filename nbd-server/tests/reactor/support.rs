//! Runs a data thread for tests, with the real core or with a fake one.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use data_path::channel::{
    self, Admission, ControlEnd, DataHandle, Snapshot, Stream, ToControl, ToData,
};
use data_path::nbd::Terms;
use data_path::reactor::Ground;
use data_path::reactor::backing_files::BackingFiles;
use data_path::reactor::engine::{self, Core};
use data_path::reactor::holes::Cover;
use data_path::reactor::launch::{Params, start};
use data_path::reactor::pool::{Pool, PoolBuffer};
use data_path::reactor::record::Recorder;
use data_path::reactor::ring::RingError;
use nbd_server::control::serve;
use repl_cluster::admin::AdminError;
use repl_cluster::config::Config;
use repl_cluster::node::listen::Listeners;
use replicator::event::Event;
use replicator::io::*;
use replicator::memory::{Buffer, Memory, Purpose};
use replicator::meta::config::Name;
use replicator::meta::label::{FormatParams, format_node};
use replicator::meta::superblock::VolumeRecord;
use replicator::meta::volumes::Volumes;
use replicator::recover::recover;
use replicator::replica::Capacity;
use replicator::store::sums;
use replicator::types::*;
use replicator::view::{Holds, Unapplied, View};
use replicator::wire::frame::Frame;
use replicator::wire::hello::FEATURE_LEVEL;
use replicator::{AckPolicy, OnNoQuorum, Replica, ReplicaConfig};
use tempfile::TempDir;
use tokio::sync::mpsc;

/// The size of the only volume.
pub(crate) const VOLUME_BYTES: u64 = 64 << 20;
/// The size of the journal.
pub(crate) const JOURNAL_BYTES: u64 = 16 << 20;

/// The configurable behaviour of the fake core.
#[derive(Clone, Copy, Default)]
pub(crate) struct Behaviour {
    /// Reads that start at this offset fail.
    pub(crate) bad_read: Option<u64>,
    /// The maximum number of pending requests.
    pub(crate) requests_max: u32,
    /// Whether the answers of each turn are returned in reverse order.
    pub(crate) reversed: bool,
}

/// A fake core that keeps the volume in memory. It journals each write before answering, to
/// exercise the disk path, and echoes every frame and batch back to its peer.
pub(crate) struct FakeCore {
    pool: Pool,
    volume: Vec<u8>,
    outputs: VecDeque<Output<PoolBuffer>>,
    replies: Vec<(ReqId, Result<Answer<PoolBuffer>, ClientError>)>,
    journaling: VecDeque<(Ticket, ReqId)>,
    next_ticket: u64,
    journal_at: u64,
    behaviour: Behaviour,
    working: u32,
    view: View,
    volumes: Volumes,
}

impl FakeCore {
    /// Creates a core with an all-zero volume.
    pub(crate) fn new(pool: Pool, behaviour: Behaviour) -> Self {
        Self {
            pool,
            volume: vec![0; VOLUME_BYTES as usize],
            outputs: VecDeque::with_capacity(4096),
            replies: Vec::with_capacity(4096),
            journaling: VecDeque::with_capacity(4096),
            next_ticket: 0,
            journal_at: 0,
            behaviour,
            working: 0,
            view: View {
                serving: true,
                ..View::default()
            },
            volumes: volumes(),
        }
    }

    fn journal(&mut self, req: ReqId, buffer: PoolBuffer) {
        let bytes = u64::from(buffer.blocks()) * BLOCK_BYTES_U64;
        if self.journal_at + bytes > JOURNAL_BYTES {
            self.journal_at = 0;
        }
        let mut parts = Parts::new();
        parts.push(buffer);
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.journaling.push_back((ticket, req));
        self.outputs.push_back(Output::Disk {
            ticket,
            op: DiskOp::JournalWrite {
                offset: self.journal_at,
                parts,
            },
        });
        self.journal_at += bytes;
    }

    fn client(&mut self, req: ReqId, op: ClientOp<'_, PoolBuffer>) {
        self.working += 1;
        assert!(
            self.working <= self.behaviour.requests_max,
            "the reactor exceeded the core's request limit"
        );
        match op {
            ClientOp::Read { offset, length, .. } => {
                assert!(length <= READ_BYTES_MAX);
                if self.behaviour.bad_read == Some(offset) {
                    self.replies.push((req, Err(ClientError::Io)));
                    return;
                }
                let start = (offset % BLOCK_BYTES_U64) as usize;
                let length = length as usize;
                let blocks = (start + length).div_ceil(BLOCK_BYTES) as u32;
                let mut buffer = self
                    .pool
                    .alloc(Purpose::Client, blocks)
                    .expect("the budget keeps memory for reads");
                buffer.bytes_mut()[start..start + length]
                    .copy_from_slice(&self.volume[offset as usize..][..length]);
                let data = Answer::Data {
                    buffer,
                    start,
                    length,
                };
                self.replies.push((req, Ok(data)));
            }
            ClientOp::Write {
                offset,
                length,
                data,
                ..
            } => {
                assert!(length <= WRITE_BYTES_MAX);
                let range = offset as usize..offset as usize + length as usize;
                let buffer = match data {
                    WriteData::Borrowed(bytes) => {
                        assert_eq!(bytes.len(), length as usize);
                        self.volume[range].copy_from_slice(bytes);
                        self.pool.alloc(Purpose::Core, 2)
                    }
                    WriteData::Owned(buffer) => {
                        let start = BLOCK_BYTES + offset as usize % BLOCK_BYTES;
                        let end = (start + length as usize).next_multiple_of(BLOCK_BYTES);
                        assert_eq!(buffer.bytes().len(), end);
                        self.volume[range]
                            .copy_from_slice(&buffer.bytes()[start..start + length as usize]);
                        Some(buffer)
                    }
                };
                self.journal(req, buffer.expect("a small write needs two blocks"));
            }
            ClientOp::Zero { offset, length, .. } => {
                assert!(length <= ZERO_BYTES_MAX);
                self.volume[offset as usize..(offset + length) as usize].fill(0);
                self.replies.push((req, Ok(Answer::Done)));
            }
            ClientOp::Flush => self.replies.push((req, Ok(Answer::Done))),
        }
    }
}

/// Returns a table with the only volume.
fn volumes() -> Volumes {
    std::iter::once(VolumeRecord {
        name: Name::from("volume").expect("a short name"),
        bytes: VOLUME_BYTES,
    })
    .collect()
}

impl Core for FakeCore {
    fn volumes(&self) -> &Volumes {
        &self.volumes
    }

    fn handle(&mut self, _now: Time, input: Event<'_, PoolBuffer>) {
        match input {
            Event::Client { req, op, .. } => self.client(req, op),
            Event::DiskDone { ticket, result } => {
                let at = self.journaling.iter().position(|(t, _)| *t == ticket);
                let (_, req) = self
                    .journaling
                    .remove(at.expect("each ticket completes once"))
                    .expect("found");
                let answer = result.map(|()| Answer::Done).map_err(|_| ClientError::Io);
                self.replies.push((req, answer));
            }
            // The reactor itself generates pings while a large batch arrives, so do not echo them.
            Event::Frame {
                frame: Frame::Ping, ..
            } => {}
            Event::Frame { conn, frame, batch } => {
                self.outputs.push_back(Output::Send { conn, frame, batch });
            }
            Event::BatchSent { .. } => self.view.committed.0 += 1,
            Event::PeerUp { .. } => self.view.admitted.0 += 1,
            Event::PeerDown { .. } => self.view.durable.0 += 1,
            Event::DisksHang(hang) => self.view.disks_hang = hang,
            Event::Admin { id, command } => {
                if command == AdminCommand::ForcedDemote {
                    self.outputs.push_back(Output::DropClients);
                    self.working = 0;
                    self.journaling.clear();
                    self.replies.clear();
                    self.view.serving = false;
                }
                let result = Ok(());
                self.outputs.push_back(Output::AdminReply { id, result });
            }
            _ => {}
        }
    }

    fn end_turn(&mut self, _now: Time) {
        if self.behaviour.reversed {
            self.replies.reverse();
        }
        for (req, result) in self.replies.drain(..) {
            self.working -= 1;
            self.outputs.push_back(Output::Reply { req, result });
        }
    }

    fn poll(&mut self) -> Option<Output<PoolBuffer>> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Time> {
        None
    }

    fn capacity(&self) -> Capacity {
        Capacity {
            requests: self.behaviour.requests_max - self.working,
        }
    }

    fn memory_mut(&mut self) -> &mut Pool {
        &mut self.pool
    }

    fn view(&self) -> View {
        self.view.clone()
    }

    fn unapplied(&self, _: VolumeId, (offset, len): (u64, u64), into: &mut Cover) {
        // Nothing is ever applied to the store, so every non-zero block is unapplied.
        let end = (offset + len).div_ceil(BLOCK_BYTES_U64);
        for start in offset / BLOCK_BYTES_U64..end {
            let at = start as usize * BLOCK_BYTES;
            let is_data = self.volume[at..at + BLOCK_BYTES].iter().any(|&b| b != 0);
            if is_data && !into.is_full() {
                let holds = Holds::Anything;
                let blocks = 1;
                into.push(Unapplied {
                    start,
                    blocks,
                    holds,
                });
            }
        }
    }
}

pub(crate) fn write_file(dir: &TempDir, name: &str, bytes: u64, start: &[u8]) {
    let file = File::create(dir.path().join(name)).expect("a file");
    file.set_len(bytes).expect("room");
    file.write_all_at(start, 0).expect("room");
}

/// Returns a deadline for a command that a test expects to succeed.
pub(crate) fn deadline() -> Time {
    engine::now().after(60_000_000_000)
}

/// Creates the store, the checksum file and the stage.
pub(crate) fn places(dir: &TempDir) -> BackingFiles {
    write_file(dir, "store", VOLUME_BYTES, &[0; BLOCK_BYTES]);
    let sums_bytes = sums::file_bytes([VOLUME_BYTES].into_iter());
    write_file(dir, "sums", sums_bytes, &[0; BLOCK_BYTES]);
    write_file(dir, "stage", VOLUME_BYTES, &[]);
    BackingFiles::fixed(
        &volumes(),
        std::iter::once(dir.path().join("store")),
        dir.path().join("sums"),
        dir.path().join("stage"),
    )
}

/// A running data thread.
pub(crate) struct Node {
    pub(crate) handle: DataHandle,
    pub(crate) events: mpsc::UnboundedReceiver<ToControl>,
    thread: Option<JoinHandle<Result<(), RingError>>>,
    _dir: TempDir,
}

impl Node {
    /// Starts a node with the fake core. `on_start` runs on the data thread.
    pub(crate) fn start(behaviour: Behaviour, on_start: impl FnOnce() + Send + 'static) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        write_file(&dir, "journal", JOURNAL_BYTES, &[0; BLOCK_BYTES]);
        write_file(&dir, "meta", 1 << 20, &[0; BLOCK_BYTES]);
        Self::spawn(
            dir,
            behaviour.requests_max,
            |end| end.from_data,
            move |ground| {
                let core = FakeCore::new(ground.pool, behaviour);
                on_start();
                Ok(core)
            },
        )
    }

    /// Creates and starts node `me` of a resource with `nodes` nodes, using the real core.
    pub(crate) fn real(nodes: u8, me: u8, on_start: impl FnOnce() + Send + 'static) -> Self {
        Self::real_with(nodes, me, on_start, |end| end.from_data)
    }

    /// Starts a single real node with a control thread, whose sockets are in `run_dir`.
    pub(crate) fn with_sockets(run_dir: &Path, on_start: impl FnOnce() + Send + 'static) -> Self {
        let text = format!(
            "resource = \"test\"\nvolume = [{{ name = \"volume\", size = {VOLUME_BYTES} }}]\n\
             [journal]\nsize = {JOURNAL_BYTES}\n[[node]]\nname = \"node-0\"\n\
             address = \"127.0.0.1:7001\"\ndata_dir = {run_dir:?}\nrun_dir = {run_dir:?}\n"
        );
        let mut config = Config::parse(Path::new("test.toml"), &text).expect("a config");
        config.nodes[0].address.set_port(0);
        let listeners = Listeners::bind(&config.nodes[0]).expect("bound");
        Self::real_with(1, 0, on_start, |end| {
            // The control thread ends with the data thread.
            std::thread::spawn(move || serve(None, config.into(), 0, None, listeners, end, || ()));
            mpsc::unbounded_channel().1
        })
    }

    fn real_with(
        nodes: u8,
        me: u8,
        on_start: impl FnOnce() + Send + 'static,
        control: impl FnOnce(ControlEnd) -> mpsc::UnboundedReceiver<ToControl>,
    ) -> Self {
        let name = |text: &str| Name::from(text).expect("a short name");
        let node_name = |n: u8| name(&format!("node-{n}"));
        let volumes = volumes().iter().map(|(_, v)| *v).collect();
        let (meta, label) = format_node(&FormatParams {
            resource: name("test"),
            node: node_name(me),
            incarnation: Incarnation(u128::from(me) + 1),
            journal_bytes: JOURNAL_BYTES,
            volumes,
            seed: false,
        });
        let dir = tempfile::tempdir().expect("a directory");
        write_file(&dir, "journal", JOURNAL_BYTES, &label);
        write_file(&dir, "meta", meta.len() as u64, &meta);
        let requests_max = 256;
        let config = ReplicaConfig {
            resource: name("test"),
            nodes: (0..nodes).map(node_name).collect(),
            witnesses: Vec::new(),
            me: NodeId(me),
            lease_ms: 1000,
            on_no_quorum: OnNoQuorum::SuspendIo,
            ack: AckPolicy::Majority,
            requests_max,
            drop_after_ms: 0,
            without_room: replicator::WithoutRoom::Wait,
            level_min: replicator::wire::hello::LEVEL_MIN,
        };
        Self::spawn(dir, requests_max, control, move |mut ground| {
            let journal = ground.journal.as_mut().ok_or("no journal")?;
            let sums = ground.sums.as_mut().ok_or("no checksums")?;
            let recovered = recover(&mut ground.meta, journal, sums, &config)
                .map_err(|error| error.to_string())?;
            let core = Replica::open(config, recovered, ground.pool, ground.now, [me; 32]);
            on_start();
            Ok(core)
        })
    }

    /// Starts a single real node as Primary, with its writes held.
    pub(crate) fn holding() -> Self {
        let node = Self::real(1, 0, || {});
        let promote = AdminCommand::Promote {
            deadline: deadline(),
        };
        node.command(promote)
            .expect("a single node can be promoted");
        node.hold();
        node
    }

    /// Holds all later writes.
    pub(crate) fn hold(&self) {
        let hold = AdminCommand::SuspendIo {
            deadline: deadline(),
        };
        self.command(hold).expect("the node is Primary");
    }

    fn spawn<C: Core + 'static>(
        dir: TempDir,
        requests_max: u32,
        control: impl FnOnce(ControlEnd) -> mpsc::UnboundedReceiver<ToControl>,
        make_core: impl FnOnce(Ground<'_>) -> Result<C, String> + Send + 'static,
    ) -> Self {
        let (control_end, data_end) = channel::connect().expect("an eventfd");
        let params = Params {
            undo: None,
            obsolete_undo: None,
            journal: Some(dir.path().join("journal")),
            meta: dir.path().join("meta"),
            places: places(&dir),
            memory_bytes: 64 << 20,
            requests_max,
            disk_timeout_ms: 60_000,
            control: data_end,
            recorder: Recorder::default(),
        };
        let thread = start(params, None, make_core).expect("the data thread starts");
        Self {
            handle: control_end.data.clone(),
            events: control(control_end),
            thread: Some(thread),
            _dir: dir,
        }
    }

    /// Connects two nodes.
    pub(crate) fn join(&self, me: NodeId, other: &Self, them: NodeId) {
        let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
        for (node, stream, peer) in [(self, ours, them), (other, theirs, me)] {
            assert!(node.handle.send(ToData::Peer {
                stream: Stream::Unix(stream),
                peer,
                numbers: Default::default(),
                level: FEATURE_LEVEL,
                tls: None,
                leftover: Vec::new(),
            }));
        }
    }

    /// Connects a client that is already in the transmission phase.
    pub(crate) fn client(&self) -> UnixStream {
        self.client_with(Vec::new())
    }

    /// Connects a client whose first bytes, `leftover`, arrived during negotiation.
    pub(crate) fn client_with(&self, leftover: Vec<u8>) -> UnixStream {
        self.client_on(Terms::default(), leftover)
    }

    /// Connects a client with the negotiated `terms` and the early bytes `leftover`.
    pub(crate) fn client_on(&self, terms: Terms, leftover: Vec<u8>) -> UnixStream {
        let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
        ours.set_read_timeout(Some(Duration::from_secs(20)))
            .expect("a timeout");
        assert!(self.handle.send(ToData::Client {
            stream: Stream::Unix(theirs),
            admission: Admission::Plain {
                client: None,
                volume: VolumeId(0),
            },
            terms,
            tls: None,
            leftover,
        }));
        ours
    }

    /// Connects a peer, and returns the peer's end of the socket.
    pub(crate) fn peer(&self, peer: NodeId) -> UnixStream {
        let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
        ours.set_read_timeout(Some(Duration::from_secs(20)))
            .expect("a timeout");
        assert!(self.handle.send(ToData::Peer {
            stream: Stream::Unix(theirs),
            peer,
            numbers: Default::default(),
            level: 1,
            tls: None,
            leftover: Vec::new(),
        }));
        ours
    }

    /// Demotes the node although clients are attached.
    pub(crate) fn force_demote(&self) {
        let answer = self
            .handle
            .command(AdminCommand::ForcedDemote)
            .blocking_recv();
        answer
            .expect("every command is answered")
            .expect("the demotion succeeds");
    }

    /// Sends a command and waits for its result.
    pub(crate) fn command(&self, command: AdminCommand) -> Result<(), AdminError> {
        let answered = self.handle.command(command);
        answered.blocking_recv().expect("every command is answered")
    }

    /// Waits until the snapshot satisfies `wanted`, and returns it. Panics after about a minute.
    pub(crate) fn wait_for(&self, mut wanted: impl FnMut(&Snapshot) -> bool) -> Snapshot {
        for _ in 0..12_000 {
            let snapshot = self.handle.snapshot();
            if wanted(&snapshot) {
                return snapshot;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        panic!("never came true: {:?}", self.handle.snapshot());
    }

    /// Stops the data thread and checks that it exits cleanly.
    pub(crate) fn stop(mut self) {
        self.command(AdminCommand::ShutDown)
            .expect("the stop succeeds");
        let thread = self.thread.take().expect("stopped once");
        thread.join().expect("no panic").expect("no error");
    }
}
