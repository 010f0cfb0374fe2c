//! The server of an attached point returns the point's exact data or an I/O error (U4). These tests
//! connect to its socket, so they need no block device.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::{Child, Command};
use std::sync::mpsc::{self, TryRecvError};

use integration::{BOUND, MIB, Scene, small};
use repl_cluster::host::child::{self, Waited};
use repl_cluster::host::unix;
use repl_cluster::nbd_client::{Client, ClientError, Uri};
use repl_nbd::NbdError;
use tools::cluster::Spec;

const A: usize = 0;
const B: usize = 1;
const BYTES: usize = 4 * MIB as usize;

/// Returns the volume's contents in a round. Each block differs from all others.
fn contents(round: u64) -> Vec<u8> {
    let block = |number: u64| (round << 32 | number).to_le_bytes().repeat(512);
    Vec::from_iter((0..BYTES as u64 / 4096).map(block)).concat()
}

/// Sets a mark, and waits until A and B have written it back.
fn mark(scene: &mut Scene, name: &str) {
    scene
        .cluster
        .expect_done(A, &["mark", name])
        .expect("a mark");
    let committed = scene.cluster.status(A).expect("a status").seq.committed;
    scene.await_status(B, "the mark is applied", |s| s.seq.applied >= committed);
}

/// Returns a cluster whose volume has the contents of round 1 at the mark `first`.
fn scene(undo_size: &str) -> Scene {
    let mut scene = Scene::serving(Spec {
        volumes: vec![("db".into(), BYTES as u64)],
        more: format!("[undo]\nsize = \"{undo_size}\"\n"),
        ..small()
    });
    for node in [A, B] {
        // This returns once the node has its undo file.
        scene
            .cluster
            .expect_done(node, &["adjust"])
            .expect("adjusted");
    }
    scene
        .open(A, "db")
        .write_at(0, &contents(1), false)
        .expect("it succeeds");
    mark(&mut scene, "first");
    // A write-back begins only when the previous one's point is offered (U3).
    mark(&mut scene, "second");
    scene
}

/// The server of the mark `first`.
struct Served {
    process: Child,
    dir: tempfile::TempDir,
}

impl Served {
    fn start(scene: &Scene, node: usize) -> Self {
        let (cluster, dir) = (&scene.cluster, tempfile::tempdir().expect("a directory"));
        let mut command = Command::new(&cluster.programs().replctl);
        command.arg("--config").arg(cluster.config());
        command.args(["--node", cluster.name(node), "serve-point", "db", "first"]);
        let log = File::create(dir.path().join("log")).expect("a log");
        let process = command
            .arg(dir.path())
            .stderr(log)
            .spawn()
            .expect("the server starts");
        let served = Self { process, dir };
        let listens = || unix::listens(&served.dir.path().join("nbd.sock"));
        let waited = child::wait(&served.process, BOUND, listens);
        assert_eq!(waited, Waited::Done, "{}", served.log());
        served
    }

    fn open(&self) -> Client {
        Client::connect(&Uri::unix("db", self.dir.path().join("nbd.sock"))).expect("connected")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).expect("a log")
    }

    /// Returns `None` for EIO.
    fn read(&self, offset: u64, bytes: usize) -> Option<Vec<u8>> {
        let mut data = vec![0; bytes];
        match self.open().read_at(offset, &mut data) {
            Ok(()) => Some(data),
            Err(ClientError::Io(NbdError::Io)) => None,
            Err(error) => panic!("{error}: {}", self.log()),
        }
    }

    #[track_caller]
    fn expect(&self, expected: &[u8]) {
        assert!(
            self.read(0, expected.len()).as_deref() == Some(expected),
            "{}",
            self.log()
        );
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn a_point_stays_exact_while_its_node_writes_dies_and_restarts() {
    let mut scene = scene("128MiB");
    let points = [A, B].map(|node| Served::start(&scene, node));
    let first = contents(1);
    let check = || points.iter().for_each(|point| point.expect(&first));
    std::thread::scope(|scope| {
        // The reader ends when the sender is dropped, also by a panic.
        let (_writing, state) = mpsc::channel::<()>();
        scope.spawn(move || {
            while state.try_recv() == Err(TryRecvError::Empty) {
                check();
            }
        });
        let mut live = scene.open(A, "db");
        for round in 2..14 {
            // Each round changes blocks that the reader still takes from the store.
            live.write_at(round << 18, &contents(round)[..200_000], false)
                .unwrap();
            live.trim((round << 18) + 204_800, 8192, false).unwrap();
            mark(&mut scene, "later");
        }
    });
    scene.cluster.kill(B).unwrap();
    check();
    Served::start(&scene, B).expect(&first);
    scene.cluster.start(B).unwrap();
    scene
        .open(A, "db")
        .write_at(0, &contents(20), false)
        .unwrap();
    mark(&mut scene, "after the restart");
    check();
}

#[test]
fn changes_stay_private_and_only_a_rotten_block_fails() {
    let mut scene = scene("32MiB");
    scene.cluster.terminate_all().unwrap();
    let point = Served::start(&scene, A);
    let mut expected = contents(1);
    point.open().write_at(4000, &[7; 9000], true).unwrap();
    expected[4000..13_000].fill(7);
    point.open().trim(12_000, 5000, false).unwrap();
    expected[12_000..17_000].fill(0);
    point.expect(&expected);
    let store = scene.cluster.store(A, "db");
    assert!(fs::read(&store).unwrap() == contents(1));

    let store = File::options().write(true).open(store).unwrap();
    store.write_all_at(b"rot", MIB + 9).unwrap();
    assert_eq!(point.read(MIB, 1), None);
    assert!(point.log().contains("block 256 of the point is damaged"));
    point.expect(&expected[..MIB as usize]);

    fs::remove_dir_all(point.dir.path()).unwrap();
    assert!(child::exits_within(&point.process, BOUND));
}

#[test]
fn a_point_that_loses_its_room_fails_and_never_shows_newer_data() {
    let mut scene = scene("16MiB");
    let point = Served::start(&scene, A);
    for round in 2..8 {
        assert!(point.read(0, BYTES).is_none_or(|data| data == contents(1)));
        scene
            .open(A, "db")
            .write_at(0, &contents(round), false)
            .unwrap();
        mark(&mut scene, "later");
    }
    assert_eq!(point.read(0, 1), None);
    assert!(point.log().contains("taken its room"), "{}", point.log());
}

#[test]
fn a_node_without_the_point_names_one_that_has_it() {
    let mut scene = scene("32MiB");
    scene.cluster.terminate(B).unwrap();
    scene.cluster.expect_done(A, &["mark", "missed"]).unwrap();
    let device = scene.cluster.dir().join("old");
    let verb = ["attach", "db", device.to_str().unwrap(), "--at", "missed"];
    let refusal = scene.cluster.ctl(B, &verb, BOUND).unwrap();
    assert_eq!(refusal.code, 1);
    let advice = format!("run this command on {}", scene.cluster.name(A));
    assert!(refusal.stderr.contains(&advice), "{}", refusal.stderr);
}

#[test]
fn a_reader_gets_rotten_blocks_and_checksums_repaired_on_any_node() {
    let scene = scene("32MiB");
    let rot = |path, offset, bytes| {
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(&vec![0x5a; bytes], offset).unwrap();
        file.sync_all().unwrap();
    };
    for at in [A, B] {
        // More blocks than a node repairs at once.
        rot(scene.cluster.store(at, "db"), MIB, 20 * 4096);
        Served::start(&scene, at).expect(&contents(1));
        assert!(fs::read(scene.cluster.store(at, "db")).unwrap() == contents(1));
        // Both slots of the first page, which the node has in memory.
        for offset in [0, 64 * 4096] {
            rot(
                crate::write_leases::node(&scene, at).sums_path(),
                offset,
                4096,
            );
        }
        Served::start(&scene, at).expect(&contents(1));
    }
}
