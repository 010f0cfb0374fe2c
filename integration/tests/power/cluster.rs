//! Runs three nodes in this process, each with its own data thread, io_uring and files, as in
//! `repld`. This module replaces the control thread, and connects the nodes directly.

use std::fs::File;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use data_path::channel::{self, Admission, DataHandle, Snapshot, Stream, ToControl, ToData};
use data_path::reactor::backing_files::BackingFiles;
use data_path::reactor::engine;
use data_path::reactor::launch::{Params, start};
use data_path::reactor::record::Recorder;
use data_path::reactor::ring::RingError;
use repl_cluster::admin::AdminError;
use repl_nbd::Terms;
use replicator::io::AdminCommand;
use replicator::meta::config::Name;
use replicator::meta::label::{FormatParams, format_node};
use replicator::meta::superblock::VolumeRecord;
use replicator::recover::recover;
use replicator::store::sums;
use replicator::types::*;
use replicator::{AckPolicy, OnNoQuorum, Replica, ReplicaConfig};
use tokio::sync::mpsc;

use crate::load::Load;

/// The number of nodes.
pub(crate) const NODES: usize = 3;

/// The sizes of the volumes. They are small, so that comparing a whole store is cheap.
pub(crate) const VOLUMES: [u64; 2] = [2 << 20, 6 << 20];

/// The size of the journal, which is the smallest allowed.
pub(crate) const JOURNAL_BYTES: u64 = 16 << 20;

/// The time limit for any wait. Steps normally take a second or two.
pub(crate) const BOUND: Duration = Duration::from_secs(60);

fn name(text: &str) -> Name {
    Name::from(text).expect("a short name")
}

fn volumes() -> Vec<VolumeRecord> {
    (0..)
        .zip(VOLUMES)
        .map(|(n, bytes)| VolumeRecord {
            name: name(&format!("volume-{n}")),
            bytes,
        })
        .collect()
}

/// Returns the config of node `me`.
pub(crate) fn config(me: usize) -> ReplicaConfig {
    ReplicaConfig {
        resource: name("power"),
        nodes: (0..NODES).map(|n| name(&format!("node-{n}"))).collect(),
        witnesses: Vec::new(),
        me: NodeId(me as u8),
        lease_ms: 500,
        on_no_quorum: OnNoQuorum::SuspendIo,
        ack: AckPolicy::Majority,
        requests_max: 256,
        drop_after_ms: 0,
        without_room: replicator::WithoutRoom::Wait,
        level_min: replicator::wire::hello::LEVEL_MIN,
    }
}

/// Returns the metadata file and the first journal block of a new node. All its other bytes are
/// zero.
pub(crate) fn created(me: usize) -> (Vec<u8>, Vec<u8>) {
    let config = config(me);
    format_node(&FormatParams {
        resource: config.resource,
        node: config.nodes[me],
        incarnation: Incarnation(me as u128 + 1),
        journal_bytes: JOURNAL_BYTES,
        volumes: volumes(),
        seed: false,
    })
}

/// Returns the size of the checksum table.
pub(crate) fn sums_bytes() -> u64 {
    sums::file_bytes(VOLUMES.into_iter())
}

/// Returns the path of a node's I/O trace.
pub(crate) fn tape(dir: &Path, node: usize) -> PathBuf {
    dir.join(format!("node-{node}.tape"))
}

struct Node {
    handle: DataHandle,
    /// Never read. It keeps the data thread's channel open.
    _events: mpsc::UnboundedReceiver<ToControl>,
    thread: JoinHandle<Result<(), RingError>>,
}

fn make_file(path: &Path, bytes: u64, start: &[u8]) {
    let file = File::create(path).expect("a file");
    // The caller passes the journal's full contents. As after `replctl create`, later writes then
    // need no allocation.
    file.set_len(bytes).expect("room");
    file.write_all_at(start, 0).expect("room");
}

impl Node {
    fn start(dir: &Path, me: usize) -> Self {
        let path = |what: &str| dir.join(format!("node-{me}.{what}"));
        let (meta, mut journal) = created(me);
        journal.resize(JOURNAL_BYTES as usize, 0);
        make_file(&path("meta"), meta.len() as u64, &meta);
        make_file(&path("journal"), JOURNAL_BYTES, &journal);
        let stores = (0..VOLUMES.len()).map(|n| path(&format!("store-{n}")));
        let stores: Vec<PathBuf> = stores.collect();
        for (store, bytes) in stores.iter().zip(VOLUMES) {
            make_file(store, bytes, &[]);
        }
        make_file(&path("sums"), sums_bytes(), &[]);
        make_file(&path("stage"), VOLUMES.iter().sum(), &[]);
        let (control_end, data_end) = channel::connect().expect("an eventfd");
        let config = config(me);
        let params = Params {
            word: repl_cluster::admin::next_steps::word,
            undo: None,
            obsolete_undo: None,
            journal: Some(path("journal")),
            meta: path("meta"),
            places: BackingFiles::fixed(
                &volumes().into_iter().collect(),
                stores.into_iter(),
                path("sums"),
                path("stage"),
            ),
            memory_bytes: 64 << 20,
            requests_max: config.requests_max,
            disk_timeout_ms: 3_600_000,
            control: data_end,
            recorder: Recorder::create(&tape(dir, me)).expect("a new file"),
        };
        let thread = start(
            params,
            None,
            Box::new(move |mut ground| {
                let journal = ground.journal.as_mut().expect("it has a journal");
                let sums = ground.sums.as_mut().expect("it has checksums");
                let recovered = recover(&mut ground.meta, journal, sums, &config);
                let recovered = recovered.map_err(|error| error.to_string())?;
                let seed = [me as u8; 32];
                Ok(Replica::open(
                    config,
                    recovered,
                    ground.pool,
                    ground.now,
                    seed,
                ))
            }),
        );
        Self {
            handle: control_end.data,
            _events: control_end.from_data,
            thread: thread.expect("the data thread starts"),
        }
    }

    fn command(&self, command: AdminCommand) -> Result<(), AdminError> {
        let answered = self.handle.command(command);
        answered.blocking_recv().expect("every command is answered")
    }
}

/// A connection between two nodes, relayed by this process.
struct Link {
    nodes: [usize; 2],
    ends: [UnixStream; 2],
    /// Whether the relay discards all bytes.
    silent: Arc<AtomicBool>,
}

impl Link {
    /// Starts a thread that copies bytes from end `from` to the other end, until either is closed.
    fn relay(&self, from: usize) {
        let end = |at: usize| self.ends[at].try_clone().expect("a descriptor");
        let (mut from, mut to, silent) = (end(from), end(1 - from), Arc::clone(&self.silent));
        std::thread::spawn(move || {
            let mut bytes = vec![0; 256 << 10];
            while let Ok(count @ 1..) = from.read(&mut bytes) {
                if !silent.load(Ordering::Relaxed) && to.write_all(&bytes[..count]).is_err() {
                    break;
                }
            }
            // The sockets may be closed already.
            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
        });
    }
}

/// Three nodes, and the connections between them.
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    links: Vec<Link>,
}

impl Cluster {
    /// Creates, starts and connects three nodes. They write their traces to `dir`.
    pub(crate) fn start(dir: &Path) -> Self {
        let nodes = (0..NODES).map(|me| Node::start(dir, me)).collect();
        let links = Vec::new();
        let mut cluster = Self { nodes, links };
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            cluster.join(a, b);
        }
        cluster
    }

    /// Connects two nodes.
    pub(crate) fn join(&mut self, a: usize, b: usize) {
        let connect = |(node, peer): (usize, usize)| {
            let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
            assert!(self.nodes[node].handle.send(ToData::Peer {
                numbers: Default::default(),
                level: replicator::wire::hello::FEATURE_LEVEL,
                stream: Stream::Unix(theirs),
                peer: NodeId(peer as u8),
                tls: None,
                leftover: Vec::new(),
            }));
            ours
        };
        let link = Link {
            nodes: [a, b],
            ends: [(a, b), (b, a)].map(connect),
            silent: Arc::default(),
        };
        link.relay(0);
        link.relay(1);
        self.links.push(link);
    }

    /// Closes the connection between two nodes.
    pub(crate) fn cut(&mut self, a: usize, b: usize) {
        let between = |link: &mut Link| link.nodes == [a, b] || link.nodes == [b, a];
        for link in self.links.extract_if(.., between) {
            for end in link.ends {
                // The socket may be closed already.
                let _ = end.shutdown(Shutdown::Both);
            }
        }
    }

    /// Returns a client socket for a volume, already in NBD's transmission phase.
    pub(crate) fn client(&self, node: usize, volume: VolumeId) -> UnixStream {
        let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
        ours.set_read_timeout(Some(BOUND)).expect("a timeout");
        assert!(self.nodes[node].handle.send(ToData::Client {
            stream: Stream::Unix(theirs),
            admission: Admission::Plain {
                client: None,
                volume,
            },
            terms: Terms::default(),
            tls: None,
            leftover: Vec::new(),
        }));
        ours
    }

    /// Promotes a node, waiting for the old Primary's lease if necessary.
    pub(crate) fn promote(&self, node: usize) {
        let deadline = engine::now().after(BOUND.as_nanos() as u64);
        let result = self.nodes[node].command(AdminCommand::Promote { deadline });
        result.unwrap_or_else(|error| panic!("promotion of {node}: {}", error.message));
    }

    /// Demotes a node and disconnects its clients.
    pub(crate) fn demote(&self, node: usize) {
        let answer = self.nodes[node]
            .handle
            .command(AdminCommand::ForcedDemote)
            .blocking_recv();
        let result = answer.expect("every command is answered");
        result.unwrap_or_else(|error| panic!("demotion of {node}: {}", error.message));
    }

    /// Waits until a node's snapshot meets the condition `wanted`.
    pub(crate) fn wait(&self, node: usize, what: &str, wanted: impl Fn(&Snapshot) -> bool) {
        let began = Instant::now();
        while began.elapsed() < BOUND {
            if wanted(&self.nodes[node].handle.snapshot()) {
                return;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        let view = self.nodes[node].handle.snapshot().view;
        panic!("node {node} never got to this: {what}: {view:?}");
    }

    /// Cuts a Primary off silently, and starts clients on it. Returns when its journal has
    /// uncommitted records. If the lease expires before any request arrives, it reconnects and
    /// retries.
    pub(crate) fn isolate_under_load(&mut self, node: usize, seed: u64) -> Load {
        let others: Vec<usize> = (0..NODES).filter(|other| *other != node).collect();
        let began = Instant::now();
        loop {
            for link in self.links.iter().filter(|link| link.nodes.contains(&node)) {
                link.silent.store(true, Ordering::Relaxed);
            }
            let load = Load::start(self, node, seed);
            let silent = Instant::now();
            while silent.elapsed() < Duration::from_secs(1) {
                let view = self.nodes[node].handle.snapshot().view;
                if view.durable > view.committed {
                    return load;
                }
                std::thread::sleep(Duration::from_millis(2));
            }
            assert!(began.elapsed() < BOUND, "it journals nothing alone");
            for other in &others {
                self.cut(node, *other);
                self.join(node, *other);
            }
            load.finish();
        }
    }

    /// Waits until the log of `node` reaches the current end of the log of `other`.
    pub(crate) fn wait_caught_up(&self, node: usize, other: usize) {
        let view = self.nodes[other].handle.snapshot().view;
        self.wait(node, "it has caught up", |snapshot| {
            snapshot.view.durable >= view.durable && snapshot.view.epoch >= view.epoch
        });
    }

    /// Stops the nodes, the Primary first. Each node applies the records that it has seen
    /// committed.
    pub(crate) fn stop(self, primary: usize) {
        let others = (0..NODES).filter(|node| *node != primary);
        for node in std::iter::once(primary).chain(others) {
            let result = self.nodes[node].command(AdminCommand::ShutDown);
            result.unwrap_or_else(|error| panic!("stop of {node}: {}", error.message));
        }
        for node in self.nodes {
            node.thread.join().expect("no panic").expect("no error");
        }
    }
}
