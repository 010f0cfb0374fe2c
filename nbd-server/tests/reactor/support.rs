//! Runs a data thread for tests.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use data_path::channel::{
    self, Admission, ControlEnd, DataHandle, Snapshot, Stream, ToControl, ToData,
};
use data_path::reactor::backing_files::BackingFiles;
use data_path::reactor::engine;
use data_path::reactor::launch::{OpenReplica, Params, start};
use data_path::reactor::record::Recorder;
use data_path::reactor::ring::RingError;
use nbd_server::control::serve;
use repl_cluster::admin::AdminError;
use repl_cluster::config::Config;
use repl_cluster::node::listen::Listeners;
use repl_nbd::Terms;
use replicator::io::*;
use replicator::meta::config::Name;
use replicator::meta::label::{FormatParams, format_node};
use replicator::meta::superblock::VolumeRecord;
use replicator::meta::volumes::Volumes;
use replicator::recover::recover;
use replicator::store::sums;
use replicator::types::*;
use replicator::wire::hello::FEATURE_LEVEL;
use replicator::{AckPolicy, OnNoQuorum, Replica, ReplicaConfig};
use tempfile::TempDir;
use tokio::sync::mpsc;

/// The size of the only volume.
pub(crate) const VOLUME_BYTES: u64 = 64 << 20;
/// The size of the journal.
pub(crate) const JOURNAL_BYTES: u64 = 16 << 20;

/// The number of requests that a node accepts at once, unless a test sets it.
pub(crate) const REQUESTS_MAX: u32 = 256;

/// Returns a table with the only volume.
fn volumes() -> Volumes {
    std::iter::once(VolumeRecord {
        name: Name::from("volume").expect("a short name"),
        bytes: VOLUME_BYTES,
    })
    .collect()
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
    dir: TempDir,
}

impl Node {
    /// Starts a single node as Primary, which accepts `requests_max` requests at once.
    pub(crate) fn serving_with(
        requests_max: u32,
        on_start: impl FnOnce() + Send + 'static,
    ) -> Self {
        let node = Self::launch((1, 0), requests_max, on_start, |end| end.from_data);
        let deadline = deadline();
        node.command(AdminCommand::Promote { deadline })
            .expect("a single node can be promoted");
        node
    }

    /// Starts a single node as Primary.
    pub(crate) fn serving() -> Self {
        Self::serving_with(REQUESTS_MAX, || {})
    }

    /// Creates and starts node `me` of a resource with `nodes` nodes. `on_start` runs on the data thread.
    pub(crate) fn start(nodes: u8, me: u8, on_start: impl FnOnce() + Send + 'static) -> Self {
        Self::launch((nodes, me), REQUESTS_MAX, on_start, |end| end.from_data)
    }

    /// Starts a single node with a control thread, whose sockets are in `run_dir`.
    pub(crate) fn with_sockets(run_dir: &Path, on_start: impl FnOnce() + Send + 'static) -> Self {
        let text = format!(
            "resource = \"test\"\nvolume = [{{ name = \"volume\", size = {VOLUME_BYTES} }}]\n\
             [journal]\nsize = {JOURNAL_BYTES}\n[[node]]\nname = \"node-0\"\n\
             address = \"127.0.0.1:7001\"\ndata_dir = {run_dir:?}\nrun_dir = {run_dir:?}\n"
        );
        let mut config = Config::parse(Path::new("test.toml"), &text).expect("a config");
        config.nodes[0].address.set_port(0);
        let listeners = Listeners::bind(&config.nodes[0]).expect("bound");
        Self::launch((1, 0), REQUESTS_MAX, on_start, |end| {
            // The control thread ends with the data thread.
            std::thread::spawn(move || serve(None, config.into(), 0, None, listeners, end, || ()));
            mpsc::unbounded_channel().1
        })
    }

    fn launch(
        (nodes, me): (u8, u8),
        requests_max: u32,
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
        Self::spawn(
            dir,
            requests_max,
            control,
            Box::new(move |mut ground| {
                let journal = ground.journal.as_mut().ok_or("no journal")?;
                let sums = ground.sums.as_mut().ok_or("no checksums")?;
                let recovered = recover(&mut ground.meta, journal, sums, &config)
                    .map_err(|error| error.to_string())?;
                let core = Replica::open(config, recovered, ground.pool, ground.now, [me; 32]);
                on_start();
                Ok(core)
            }),
        )
    }

    /// Starts a single node as Primary, with its writes held.
    pub(crate) fn holding() -> Self {
        let node = Self::serving();
        node.hold();
        node
    }

    /// Applies all records, and waits until their memory is free, except for 2 MiB of zeroes
    /// and the 36 blocks that the core keeps.
    pub(crate) fn await_free_memory(&self) {
        self.hold();
        self.command(AdminCommand::ResumeIo).expect("a hold");
        self.wait_for(|snapshot| snapshot.memory_used_bytes <= (2 << 20) + 36 * 4096);
    }

    /// Makes a block that was written unreadable, by changing it in the store.
    pub(crate) fn damage(&self, offset: u64) {
        self.hold();
        let store = File::options()
            .write(true)
            .open(self.dir.path().join("store"));
        let store = store.expect("a store");
        store.write_all_at(b"rot", offset).expect("room");
        store.sync_all().expect("a disk");
        self.command(AdminCommand::ResumeIo).expect("a hold");
    }

    /// Holds all later writes.
    pub(crate) fn hold(&self) {
        let hold = AdminCommand::SuspendIo {
            deadline: deadline(),
        };
        self.command(hold).expect("the node is Primary");
    }

    fn spawn(
        dir: TempDir,
        requests_max: u32,
        control: impl FnOnce(ControlEnd) -> mpsc::UnboundedReceiver<ToControl>,
        make_core: OpenReplica,
    ) -> Self {
        let (control_end, data_end) = channel::connect().expect("an eventfd");
        let params = Params {
            word: repl_cluster::admin::next_steps::word,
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
            dir,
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

    /// Connects a client with the negotiated `terms` and the first bytes `leftover`.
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
            level: FEATURE_LEVEL,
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
