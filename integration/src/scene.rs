//! A test cluster, the oracles of its volumes, and the steps that most tests share.

use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use repl_cluster::nbd_client::{Client, Options, Uri};
use tempfile::TempDir;
use tools::cluster::{Cluster, Spec, Status};
use tools::demo::verify::verify;
use tools::demo::workload::{End, Job, Pace, Running, Stream, Tally, Volume};
use tools::demo::{scratch_dir, stop_cleanly, stores};

use crate::programs;

/// The time limit for any wait. Steps normally take a second or two, so reaching the limit means a
/// bug, not a slow machine.
pub const BOUND: Duration = Duration::from_secs(60);

/// One mebibyte, in bytes.
pub const MIB: u64 = 1 << 20;

/// Allows one cluster at a time in this process. nextest runs each test in its own process, and
/// limits the number of clusters in `.config/nextest.toml`.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

/// The `[policy]` line for the smallest allowed memory pool. A node zeroes the whole pool when it
/// starts, which is most of the cost of a short test.
pub const MEMORY: &str = "memory = \"64MiB\"\n";

/// Returns a spec of three nodes with small volumes. The journal has the smallest allowed size, so
/// that it wraps often.
#[must_use]
pub fn small() -> Spec {
    Spec {
        volumes: vec![("db".into(), 16 * MIB), ("recordings".into(), 32 * MIB)],
        journal_bytes: 16 * MIB,
        policy: MEMORY.into(),
        ..Spec::default()
    }
}

/// Like [`small`], with a journal that covers a node's short absence under load.
#[must_use]
pub fn roomy() -> Spec {
    Spec {
        journal_bytes: 256 * MIB,
        ..small()
    }
}

/// A test cluster and the expected contents of its volumes.
pub struct Scene {
    /// The node processes.
    pub cluster: Cluster,
    /// The volumes with their oracles, in config order.
    pub volumes: Vec<Arc<Volume>>,
    /// The counts of acknowledged requests, and all wrong data found so far.
    pub tally: Arc<Tally>,
    _dir: TempDir,
    _alone: MutexGuard<'static, ()>,
}

/// Waits until the node has disconnected all streams, and returns them. The oracle treats their
/// unanswered writes as possibly done.
///
/// # Panics
/// If a stream ended in any other way.
#[must_use]
pub fn await_disconnect(load: Running) -> Vec<Stream> {
    let (streams, ends) = load.collect(BOUND);
    for end in ends {
        assert!(
            matches!(end, End::Lost { .. }),
            "a node may only drop its clients, but: {end:?}"
        );
    }
    streams
}

impl Scene {
    /// Writes the config of a cluster. No node is created or started.
    #[must_use]
    pub fn configured(spec: Spec) -> Self {
        let programs = programs().clone();
        let alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = scratch_dir(None).unwrap_or_else(|error| panic!("{error}"));
        let volumes = spec
            .volumes
            .iter()
            .map(|(name, size)| Volume::new(name, *size))
            .collect();
        let never = Arc::new(AtomicBool::new(false));
        let cluster = Cluster::new(dir.path(), programs, spec, never);
        let cluster = cluster.unwrap_or_else(|error| panic!("{error}"));
        Self {
            cluster,
            volumes,
            tally: Arc::default(),
            _dir: dir,
            _alone: alone,
        }
    }

    /// Creates and starts a cluster. All nodes are Secondary.
    #[must_use]
    pub fn started(spec: Spec) -> Self {
        let mut scene = Self::configured(spec);
        scene
            .cluster
            .create_and_start()
            .unwrap_or_else(|error| panic!("{error}"));
        scene
    }

    /// Creates and starts a cluster, and promotes node 0. Waits until every data node has the first
    /// record: a promotion needs only a majority, and a node without a record is still blank.
    #[must_use]
    pub fn serving(spec: Spec) -> Self {
        let mut scene = Self::started(spec);
        scene.promote(0);
        for node in 1..scene.cluster.len() {
            if !scene.cluster.is_witness(node) {
                scene.await_caught_up(node, 0);
            }
        }
        scene
    }

    /// Promotes a node, waiting for the old Primary's lease if necessary.
    pub fn promote(&self, node: usize) {
        self.cluster
            .promote(node, BOUND)
            .unwrap_or_else(|error| panic!("{error}"));
    }

    /// Runs a `replctl` verb with `line` on stdin as its confirmation. Returns the exit code and
    /// stderr.
    pub fn ctl_with_input(&self, node: usize, verb: &[&str], line: &str) -> (i32, String) {
        let mut child = Command::new(&self.cluster.programs().replctl)
            .arg("--config")
            .arg(self.cluster.config())
            .args(["--node", self.cluster.name(node)])
            .args(verb)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("replctl starts");
        let mut stdin = child.stdin.take().expect("it was asked for");
        // `replctl` may reject the command and exit before it reads the confirmation.
        match stdin.write_all(line.as_bytes()) {
            Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                panic!("replctl does not listen: {error}")
            }
            _ => drop(stdin),
        }
        let output = child.wait_with_output().expect("replctl ends");
        assert!(output.stdout.is_empty());
        let text = String::from_utf8(output.stderr).expect("text");
        (output.status.code().expect("an exit code"), text)
    }

    /// Connects an NBD client to a volume on a node. The client fails if it is idle for [`BOUND`].
    #[must_use]
    pub fn open(&self, node: usize, volume: &str) -> Client {
        let uri = Uri::unix(volume, self.cluster.nbd_socket(node));
        let options = Options {
            idle_timeout: Some(BOUND),
            ..Options::default()
        };
        Client::connect_with(&uri, &options)
            .unwrap_or_else(|error| panic!("{volume} on {}: {error}", self.cluster.name(node)))
    }

    /// Returns streams that make a heavy load: database commits, large and small appends, and
    /// reads.
    #[must_use]
    pub fn busy_streams(&self) -> Vec<Stream> {
        // This rate fills every pipeline, and a slow disk can still keep up between two checks.
        self.streams(Duration::from_millis(10))
    }

    /// Like [`Self::busy_streams`], but slow enough that the journal of [`roomy`] holds half a
    /// minute of writes.
    #[must_use]
    pub fn calm_streams(&self) -> Vec<Stream> {
        self.streams(Duration::from_millis(60))
    }

    fn streams(&self, every: Duration) -> Vec<Stream> {
        let (db, recordings) = (&self.volumes[0], &self.volumes[1]);
        let commit = Job::Commit { page: 8192 };
        let record = Job::Append {
            least: 64 << 10,
            most: 256 << 10,
            flush_every: 8,
        };
        let log = Job::Append {
            least: 100,
            most: 300,
            flush_every: 64,
        };
        let read = Job::Read {
            least: 1,
            most: 20_000,
        };
        let brisk = |depth, burst| Pace {
            depth,
            burst,
            every,
        };
        vec![
            Stream::new(1, db, 0..16 * MIB, commit, brisk(8, 8)),
            Stream::new(2, db, 0..16 * MIB, commit, brisk(8, 8)),
            Stream::new(3, recordings, 0..14 * MIB, record, brisk(2, 1)),
            Stream::new(4, recordings, 14 * MIB..28 * MIB, record, brisk(2, 1)),
            Stream::new(5, recordings, 28 * MIB..32 * MIB, log, brisk(4, 4)),
            Stream::new(6, db, 0..16 * MIB, read, brisk(4, 4)),
        ]
    }

    /// Starts the streams on a node.
    #[must_use]
    pub fn start_load(&self, node: usize, streams: Vec<Stream>) -> Running {
        Running::start(streams, &self.cluster.nbd_socket(node), &self.tally)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Waits until `more` further writes are acknowledged. Panics if a stream ends first.
    pub fn await_writes(&mut self, load: &Running, more: u64) {
        let (tally, enough) = (Arc::clone(&self.tally), self.tally.writes() + more);
        let result = self.cluster.wait("the clients get on", BOUND, |_| {
            let writes = tally.writes();
            assert!(
                writes >= enough || !load.any_ended(),
                "a client was let down; what was read and is wrong: {:?}",
                tally.losses()
            );
            Ok(if writes >= enough {
                Ok(())
            } else {
                Err(format!("{writes} of {enough}"))
            })
        });
        result.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Stops the streams after their requests in flight. Panics if any stream failed.
    pub fn stop_load(&self, load: Running) -> Vec<Stream> {
        let (streams, ends) = load.stop(BOUND);
        for end in ends {
            assert!(
                matches!(end, End::Stopped),
                "a client was let down: {end:?}"
            );
        }
        streams
    }

    /// Sends SIGKILL to a node under load, and returns the streams as [`await_disconnect`] does.
    pub fn kill_under_load(&mut self, node: usize, load: Running) -> Vec<Stream> {
        self.cluster
            .kill(node)
            .unwrap_or_else(|error| panic!("{error}"));
        await_disconnect(load)
    }

    /// Waits until the node has disconnected all streams, and checks that it accepted no new write.
    ///
    /// `writes` is the number of acknowledged writes when the node had to stop serving. Requests in
    /// flight at that moment may still get a late reply, and [`Self::verify`] then requires their
    /// data too.
    pub fn await_disconnect_since(&self, writes: u64, load: Running) {
        let streams = await_disconnect(load);
        let in_flight: usize = streams.iter().map(Stream::depth).sum();
        let more = self.tally.writes() - writes;
        assert!(
            more <= in_flight as u64,
            "{more} writes were answered, with {in_flight} requests in flight"
        );
    }

    /// Reads every byte of every volume through a node, and panics unless the oracle accepts it.
    pub fn verify(&self, node: usize) {
        let result = verify(&self.cluster.nbd_socket(node), &self.volumes, &self.tally);
        result.unwrap_or_else(|error| panic!("{error}"));
        self.expect_no_loss();
    }

    /// Panics if any read so far returned wrong data.
    pub fn expect_no_loss(&self) {
        let losses = self.tally.losses();
        let first: Vec<String> = losses
            .iter()
            .take(8)
            .map(|(volume, loss)| format!("{volume}: {loss}"))
            .collect();
        assert!(
            losses.is_empty(),
            "{} wrong ranges:\n{}",
            losses.len(),
            first.join("\n")
        );
    }

    /// Waits until the status of a node meets `condition`.
    ///
    /// # Panics
    /// After [`BOUND`].
    #[track_caller]
    pub fn await_status(&mut self, node: usize, what: &str, condition: impl Fn(&Status) -> bool) {
        let result = self.cluster.wait_status(node, what, BOUND, condition);
        result.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Waits until the log of a node contains `text`. A separate thread writes the log, so a line
    /// may appear after the effects of its event.
    ///
    /// # Panics
    /// After [`BOUND`].
    pub fn await_logged(&mut self, node: usize, text: &str) {
        let what = format!("the log of {} says {text:?}", self.cluster.name(node));
        let result = self.cluster.wait(&what, BOUND, |cluster| {
            let log = cluster.log(node);
            Ok(if log.contains(text) { Ok(()) } else { Err(log) })
        });
        result.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Waits until the Primary reports the membership of `peer` as `how`: "member", "dropped" or
    /// "out".
    ///
    /// # Panics
    /// After [`BOUND`].
    #[track_caller]
    pub fn await_membership(&mut self, primary: usize, peer: usize, how: &str) {
        let name = self.cluster.name(peer).to_owned();
        self.await_status(primary, &format!("{name} is {how}"), |status| {
            let peer = status.peer(&name);
            peer.is_some_and(|p| p.membership.as_deref() == Some(how))
        });
    }

    /// Waits until `node` reports that its connection to `peer` is down.
    ///
    /// # Panics
    /// After [`BOUND`].
    #[track_caller]
    pub fn await_peer_down(&mut self, node: usize, peer: usize) {
        let name = self.cluster.name(peer).to_owned();
        self.await_status(node, &format!("{name} is gone"), |status| {
            let peer = status.peer(&name);
            peer.is_some_and(|p| p.connection.as_deref() == Some("Connecting"))
        });
    }

    /// Ends a test with a failover. Promotes `primary`, verifies its data, restarts the stopped
    /// nodes, and compares all stores.
    ///
    /// # Panics
    /// If a step fails.
    pub fn fail_over_and_compare(mut self, primary: usize) {
        self.promote(primary);
        self.verify(primary);
        let others = (0..self.cluster.len()).filter(|&n| n != primary);
        let others: Vec<usize> = others.collect();
        for &node in &others {
            if self.cluster.pid(node).is_none() {
                self.cluster.start(node).expect("it starts again");
            }
        }
        for &node in &others {
            self.await_caught_up(node, primary);
        }
        self.stop_and_compare(primary);
    }

    /// Ends a two-node test. Runs the streams on `primary` alone, restarts `lost`, waits until it
    /// is a member again, and compares the stores.
    ///
    /// # Panics
    /// If a step fails.
    pub fn rejoin_and_compare(mut self, primary: usize, lost: usize, streams: Vec<Stream>) {
        self.verify(primary);
        let load = self.start_load(primary, streams);
        self.await_writes(&load, 100);
        self.cluster.start(lost).expect("it starts again");
        self.await_membership(primary, lost, "member");
        self.await_writes(&load, 50);
        self.stop_load(load);
        self.await_caught_up(lost, primary);
        self.verify(primary);
        self.stop_and_compare(primary);
    }

    /// Waits until `seen_by` reports `node` as connected and UpToDate, with every record that was
    /// committed at the time of the call. Later records are not required, because under load some
    /// are always in flight.
    pub fn await_caught_up(&mut self, node: usize, seen_by: usize) {
        let name = self.cluster.name(node).to_owned();
        let committed = std::cell::OnceCell::new();
        self.await_status(seen_by, &format!("{name} has caught up"), |status| {
            let Some(had) = status.seq.committed else {
                return false;
            };
            let had = *committed.get_or_init(|| had);
            let peer = status.peer(&name);
            peer.is_some_and(|peer| peer.up_to_date() && peer.durable_seq >= Some(had))
        });
    }

    /// Ends a test. Stops all nodes cleanly, and checks that all stores are equal and match the
    /// oracle.
    pub fn stop_and_compare(mut self, primary: usize) {
        stop_cleanly(&mut self.cluster, primary).unwrap_or_else(|error| panic!("{error}"));
        let findings = stores::compare(&self.cluster, &self.volumes, &self.tally);
        let findings = findings.unwrap_or_else(|error| panic!("{error}"));
        assert!(findings.is_empty(), "{}", findings.join("\n"));
        self.expect_no_loss();
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.cluster.logs());
        }
    }
}
