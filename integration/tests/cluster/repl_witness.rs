//! Two data nodes and `repl-witness`. The witness runs without root, and with io_uring blocked.

mod advice;
mod last_host;
mod outages;
mod votes;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use integration::machine::SANDBOX;
use integration::{BOUND, MEMORY, Scene, programs, roomy};
use repl_cluster::admin::Status;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::Config;
use serde_json::Value;
use tempfile::TempDir;
use tools::cluster::{Cluster, Port, Spec, exit};

const A: usize = 0;
const B: usize = 1;
/// The witness's name sorts first, so by the rule for names it would have to dial.
const WITNESS: &str = "a-witness";

pub(crate) struct Witness {
    dir: TempDir,
    port: Port,
    child: Option<Child>,
}

/// `REPL_WITNESS` names another build, such as one for another architecture behind an emulator.
fn program() -> PathBuf {
    let built = || programs().repld.with_file_name("repl-witness");
    std::env::var_os("REPL_WITNESS").map_or_else(built, PathBuf::from)
}

impl Witness {
    pub(crate) fn stopped() -> Self {
        Self {
            dir: tempfile::tempdir_in("/tmp").expect("a directory"),
            port: Port::reserve().expect("a port"),
            child: None,
        }
    }

    fn started() -> Self {
        let mut witness = Self::stopped();
        witness.start();
        witness
    }

    /// Copies a file to the witness's directory, for the user that the witness runs as.
    pub(crate) fn copy_in(&self, file: &Path) {
        const NOBODY: Option<u32> = Some(65534);
        let copy = self.dir.path().join(file.file_name().expect("a name"));
        std::fs::copy(file, &copy).expect("copied");
        if nix::unistd::geteuid().is_root() {
            std::os::unix::fs::chown(copy, NOBODY, NOBODY).expect("root may");
        }
    }

    pub(crate) fn port(&self) -> u16 {
        self.port.number()
    }

    pub(crate) fn start(&mut self) {
        let child = Command::new(SANDBOX[0])
            .args([SANDBOX[1], "--as-nobody"])
            .args([self.dir.path(), &program()])
            .args([
                "serve",
                "--listen",
                &format!("127.0.0.1:{}", self.port.number()),
            ])
            .arg("--dir")
            .arg(self.dir.path())
            .spawn();
        self.child = Some(child.expect("python3 starts"));
        let began = Instant::now();
        while !self.run(&["list"], "").status.success() {
            let ended = self
                .child
                .as_mut()
                .and_then(|c| c.try_wait().expect("a child"));
            assert!(
                ended.is_none() && began.elapsed() < BOUND,
                "no witness: {ended:?}"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // An error means that the process has ended already.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }

    fn run(&self, args: &[&str], input: &str) -> Output {
        let mut command = Command::new(program());
        command.arg("--dir").arg(self.dir.path()).args(args);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("repl-witness starts");
        let written = child
            .stdin
            .take()
            .expect("a pipe")
            .write_all(input.as_bytes());
        written.expect("the input fits into the pipe");
        child.wait_with_output().expect("repl-witness ends")
    }

    #[track_caller]
    fn succeeds(&self, args: &[&str], input: &str) -> String {
        let output = self.run(args, input);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// Enrols a cluster, and returns its id.
    fn add(&self, cluster: &Cluster) -> String {
        let enrolment = cluster
            .expect_done(A, &["certs", "witness"])
            .expect("an enrolment");
        let text = self.succeeds(&["add"], &enrolment.stdout);
        let id = text.split([' ', '.']).find(|word| word.starts_with("pbx-"));
        id.expect("an id").to_owned()
    }

    pub(crate) fn list(&self) -> Vec<Value> {
        serde_json::from_str(&self.succeeds(&["list", "--json"], "")).expect("JSON")
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.kill();
    }
}

pub(crate) fn spec(port: u16) -> Spec {
    Spec {
        nodes: vec!["pbx-a".into(), "pbx-b".into()],
        more: format!(
            "\n[[node]]\nname = \"{WITNESS}\"\naddress = \"127.0.0.1:{port}\"\n\
             role = \"witness\"\ndaemon = \"repl-witness\"\n"
        ),
        journal_bytes: 64 << 20,
        ..roomy()
    }
}

/// Starts two data nodes that reach the witness at `port`, and promotes the first.
fn serving(witness: &Witness, port: u16) -> (Scene, String) {
    serving_with(witness, spec(port))
}

fn serving_with(witness: &Witness, spec: Spec) -> (Scene, String) {
    let mut scene = Scene::configured(spec);
    scene
        .cluster
        .expect_done(A, &["certs", "new"])
        .expect("a secret");
    scene.cluster.create_and_start().expect("the nodes start");
    let id = witness.add(&scene.cluster);
    scene.promote(A);
    await_ok(&mut scene.cluster);
    (scene, id)
}

/// Waits until `status --all` has an answer from every node, and finds no fault.
#[track_caller]
fn await_ok(cluster: &mut Cluster) {
    await_output(cluster, &["status", "--all"], "pbx is ok");
}

#[track_caller]
fn await_output(cluster: &mut Cluster, verb: &[&str], text: &str) {
    let result = cluster.wait(text, BOUND, |cluster| {
        let output = cluster.ctl(A, verb, BOUND)?.stdout;
        Ok(output.contains(text).then_some(()).ok_or(output))
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

pub(crate) fn await_witness(scene: &mut Scene, node: usize, connection: &str) {
    scene.await_status(node, connection, |status| {
        let witness = status.peer(WITNESS);
        witness.is_some_and(|peer| peer.connection.as_deref() == Some(connection))
    });
}

/// Reads the witness's status with the credentials of `config`.
fn status_of_witness(config: &Config) -> Result<Status, String> {
    let (me, witness) = (&config.nodes[1], config.repl_witness().expect("a witness"));
    let client = Client::connect_remote(config, me, witness);
    match client.and_then(|mut client| client.request(&Request::Status)) {
        Ok(Response::Status(status)) => Ok(*status),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn no_acknowledged_write_is_lost_in_twenty_kills_of_any_node() {
    let mut witness = Witness::started();
    let (mut scene, _) = serving(&witness, witness.port.number());
    let (mut primary, mut streams) = (A, scene.calm_streams());
    for round in 0..20 {
        let secondary = 1 - primary;
        let load = scene.start_load(primary, streams);
        scene.await_writes(&load, 30);
        if round % 3 == 0 {
            streams = scene.kill_under_load(primary, load);
            scene.promote(secondary);
            scene.cluster.start(primary).expect("it starts again");
            primary = secondary;
        } else {
            match round % 3 {
                1 => scene.cluster.kill(secondary).expect("killed"),
                _ => witness.kill(),
            }
            // More writes than can be in flight.
            scene.await_writes(&load, 60);
            streams = scene.stop_load(load);
            match round % 3 {
                1 => scene.cluster.start(secondary).expect("it starts again"),
                _ => witness.start(),
            }
        }
        scene.verify(primary);
        await_ok(&mut scene.cluster);
    }
    scene.await_caught_up(1 - primary, primary);
    scene.stop_and_compare(primary);
}

#[test]
fn clusters_with_the_same_names_are_told_apart_by_their_authority() {
    let witness = Witness::started();
    let (mut scene, id) = serving(&witness, witness.port.number());
    let dir = tools::demo::scratch_dir(None).expect("a directory");
    let spec = spec(witness.port.number());
    let other = Cluster::new(dir.path(), programs().clone(), spec, Default::default());
    let mut other = other.expect("a config");
    let config = Config::load(other.config()).expect("the config");
    let refusal = status_of_witness(&config).expect_err("no certificate");
    assert!(refusal.contains("only encrypted connections"), "{refusal}");

    other.expect_done(A, &["certs", "new"]).expect("a secret");
    other.create_and_start().expect("the nodes start");
    await_output(&mut other, &["status"], "repl-witness add");
    status_of_witness(&config).expect_err("another authority");
    let other_id = witness.add(&other);
    assert_ne!(id, other_id);
    other.promote(B, BOUND).expect("promoted");
    await_ok(&mut other);
    let primary_of = |id: &str| {
        let cluster = witness
            .list()
            .into_iter()
            .find(|cluster| cluster["id"] == id);
        cluster.map(|cluster| cluster["primary"].clone())
    };
    assert_eq!(primary_of(&id), Some("pbx-a".into()));
    assert_eq!(primary_of(&other_id), Some("pbx-b".into()));

    // Neither noise nor idle strangers nor another cluster's removal disturbs the first cluster.
    let dial = |_| TcpStream::connect(("127.0.0.1", witness.port.number())).expect("it listens");
    let mut strangers: Vec<_> = (0..600).map(dial).collect();
    strangers[599].write_all(&[0xff; 4096]).expect("sent");
    assert_eq!(witness.add(&scene.cluster), id);
    witness.succeeds(&["remove", &other_id], "");
    assert_eq!(primary_of(&other_id), None);
    assert_eq!(
        witness.run(&["remove", &other_id], "").status.code(),
        Some(1)
    );
    assert_eq!(witness.run(&["serve"], "").status.code(), Some(1));
    await_output(&mut other, &["status"], "repl-witness add");
    await_ok(&mut scene.cluster);
    let check = scene
        .cluster
        .ctl(A, &["check"], BOUND)
        .expect("it runs")
        .stdout;
    let passes = |line: &str| line.starts_with("ok    peer") && line.contains(WITNESS);
    assert!(check.lines().any(passes), "{check}");
}

#[test]
fn a_witness_that_lost_its_state_has_no_vote_until_it_is_admitted() {
    let mut witness = Witness::started();
    let (mut scene, id) = serving(&witness, witness.port.number());
    witness.kill();
    let state = witness.dir.path().join(format!("{id}.state"));
    std::fs::write(&state, vec![7; 256 << 10]).expect("damaged");
    witness.start();
    assert!(witness.succeeds(&["list"], "").contains("cannot be used"));
    witness.kill();
    std::fs::remove_file(state).expect("removed");
    witness.start();

    scene.cluster.kill(A).expect("killed");
    scene.await_status(B, "the witness is connected", |status| {
        status
            .peer(WITNESS)
            .is_some_and(|p| p.connection.as_deref() == Some("Connected"))
    });
    let refused = scene.cluster.ctl(B, &["promote", "--timeout", "3"], BOUND);
    assert_eq!(refused.expect("it runs").code, exit::NO_QUORUM);
    scene.cluster.start(A).expect("it starts again");
    scene.promote(A);
    scene.await_membership(A, B, "member");
    let (code, text) = scene.ctl_with_input(A, &["replace", WITNESS], WITNESS);
    assert_eq!(code, 0, "{text}");
    await_ok(&mut scene.cluster);
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
}

#[test]
fn the_witness_follows_a_new_secret_and_a_changed_config() {
    let mut witness = Witness::started();
    let (mut scene, _) = serving(&witness, witness.port.number());
    let path = scene.cluster.config().to_owned();
    let config = Config::load(&path).expect("the config");
    let mut before = config.clone();
    let old_secret = path.with_extension("old");
    std::fs::copy(config.secret_file("pbx-a"), &old_secret).expect("copied");
    before.tls.secret = Some(old_secret.display().to_string());
    let run = |scene: &Scene, node, verb: &[&str]| {
        scene
            .cluster
            .expect_done(node, verb)
            .unwrap_or_else(|error| panic!("{error}"))
    };

    // The nodes share one secret file. The witness misses the first step.
    witness.kill();
    assert!(
        run(&scene, A, &["certs", "roll"])
            .stderr
            .contains("not renewed")
    );
    run(&scene, B, &["adjust"]);
    let early = scene.cluster.ctl(A, &["certs", "roll", "--finish"], BOUND);
    assert!(
        early
            .expect("it runs")
            .stderr
            .contains("Make sure that repl-witness runs")
    );
    witness.start();
    status_of_witness(&before).expect("the old secret is still valid");
    assert_eq!(run(&scene, A, &["certs", "roll", "--finish"]).stderr, "");
    run(&scene, B, &["adjust"]);
    status_of_witness(&before).expect_err("the old secret is withdrawn");
    await_ok(&mut scene.cluster);

    let text = std::fs::read_to_string(&path).expect("the config");
    let node = "[[node]]\nname = \"new\"\naddress = \"127.0.0.1:1\"\ndata_dir = \"/d\"\nrun_dir = \"/r\"\n";
    let changed = text.replace("[policy]\n", "[policy]\nlease_ms = 1500\n");
    for (text, peers) in [(changed.clone() + node, 3), (changed, 2)] {
        std::fs::write(&path, text).expect("written");
        run(&scene, A, &["adjust"]);
        run(&scene, B, &["adjust"]);
        let result = scene
            .cluster
            .wait("the witness has the roster", BOUND, |_| {
                let seen = status_of_witness(&config).map(|s| (s.limits.lease_ms, s.peers.len()));
                Ok((seen == Ok((1500, peers)))
                    .then_some(())
                    .ok_or(format!("{seen:?}")))
            });
        result.unwrap_or_else(|error| panic!("{error}"));
    }

    // The new certificate and the vote are on its disk.
    witness.kill();
    witness.start();
    await_ok(&mut scene.cluster);
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
}

#[test]
fn certificate_files_work_in_place_of_the_secret() {
    let witness = Witness::started();
    let mut scene = Scene::configured(spec(witness.port.number()));
    let printed = scene
        .cluster
        .expect_done(A, &["certs", "nodes"])
        .expect("files")
        .stdout;
    let table = printed
        .lines()
        .skip_while(|line| line.trim() != "[tls]")
        .take(4);
    let text = std::fs::read_to_string(scene.cluster.config()).expect("the config");
    let text = text + &Vec::from_iter(table).join("\n");
    std::fs::write(scene.cluster.config(), text).expect("written");
    scene.cluster.create_and_start().expect("the nodes start");
    witness.add(&scene.cluster);
    scene.promote(A);
    await_ok(&mut scene.cluster);
}

/// Copies bytes to `to`, each after `delay`.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, pieces) = mpsc::channel::<(Instant, Vec<u8>)>();
    std::thread::spawn(move || {
        let mut bytes = [0; 16 << 10];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            let _ = sender.send((Instant::now() + delay, bytes[..count].to_vec()));
        }
    });
    std::thread::spawn(move || {
        for (due, bytes) in pieces {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}

/// Returns a port that leads to the witness, with a delay in each direction.
fn distant_port(witness: &Witness, one_way: Duration) -> u16 {
    let public = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (port, real) = (
        public.local_addr().expect("bound").port(),
        witness.port.number(),
    );
    std::thread::spawn(move || {
        for node in public.incoming().flatten() {
            let Ok(witness) = TcpStream::connect(("127.0.0.1", real)) else {
                return;
            };
            let copy = |socket: &TcpStream| socket.try_clone().expect("a descriptor");
            forward(copy(&node), copy(&witness), one_way);
            forward(witness, node, one_way);
        }
    });
    port
}

#[test]
fn a_distant_witness_behind_a_forwarded_port_delays_no_write() {
    const ONE_WAY: Duration = Duration::from_millis(100);
    let witness = Witness::started();
    let port = distant_port(&witness, ONE_WAY);
    let (mut scene, _) = serving(&witness, port);
    // A write that waited for the witness would take at least twice the delay, on any machine.
    let expect_undelayed = |scene: &Scene, node| {
        let mut client = scene.open(node, "db");
        let mut write = |_| {
            let began = Instant::now();
            client.write_at(0, &[7; 4096], false).expect("written");
            began.elapsed()
        };
        let mut times: Vec<_> = (0..200).map(&mut write).collect();
        times.sort_unstable();
        println!("median {:?}, longest {:?}", times[100], times[199]);
        assert!(times[20] < 2 * ONE_WAY, "{times:?}");
    };
    expect_undelayed(&scene, A);
    // From here on, the lease rests on the witness.
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
    expect_undelayed(&scene, B);
}

#[test]
fn can_stop_waits_until_the_other_host_is_back() {
    let witness = Witness::started();
    let (mut scene, _) = serving(&witness, witness.port.number());
    scene
        .cluster
        .expect_done(A, &["can-stop"])
        .expect("both have the data");
    scene.cluster.kill(B).expect("killed");
    scene.await_membership(A, B, "dropped");
    let refused = scene
        .cluster
        .ctl(A, &["can-stop", "--wait", "1"], BOUND)
        .expect("it runs");
    assert_eq!(refused.code, exit::NO_QUORUM);
    assert!(
        refused.stderr.contains("pbx-b is down"),
        "{}",
        refused.stderr
    );

    let mut waiting = Command::new(&programs().replctl);
    waiting.arg("--config").arg(scene.cluster.config());
    waiting.args(["--node", "pbx-a", "can-stop", "--wait", "120"]);
    let mut waiting = waiting.spawn().expect("replctl starts");
    let mut client = scene.open(A, "db");
    client.write_at(0, &[9; 4096], false).expect("written");
    scene.cluster.start(B).expect("it starts again");
    assert!(waiting.wait().expect("it ends").success());
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
    let mut block = [0; 4096];
    scene.open(B, "db").read_at(0, &mut block).expect("read");
    assert_eq!(block, [9; 4096]);
}

#[test]
fn a_witness_with_a_host_name_gives_its_vote() {
    let witness = Witness::started();
    let mut spec = spec(witness.port.number());
    spec.more = spec.more.replace("127.0.0.1", "localhost");
    let mut scene = Scene::configured(spec);
    scene
        .cluster
        .expect_done(A, &["certs", "new"])
        .expect("a secret");
    scene.cluster.create_and_start().expect("the nodes start");
    witness.add(&scene.cluster);
    scene.promote(A);
    await_ok(&mut scene.cluster);
    scene.cluster.expect_done(A, &["check"]).expect("no fault");
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
}

#[test]
fn the_list_names_the_customer_and_a_cluster_that_depends_on_the_witness() {
    let mut witness = Witness::started();
    let (mut scene, id) = serving(&witness, witness.port.number());
    let label = "Müller & \"Söhne\"";
    witness.succeeds(&["label", &id, label], "");
    assert!(!witness.run(&["label", &id, "a\nb"], "").status.success());
    // The label outlasts a renewal and a restart.
    witness.add(&scene.cluster);
    witness.kill();
    witness.start();
    let await_list = |cluster: &mut Cluster, health: &str, needed: bool| {
        let listed = cluster.wait(health, BOUND, |_| {
            let entry = witness.list().remove(0);
            let is_it = entry["health"] == health && entry["needed"] == needed;
            Ok(is_it.then_some(()).ok_or(entry.to_string()))
        });
        listed.unwrap_or_else(|error| panic!("{error}"));
    };
    await_list(&mut scene.cluster, "ok", false);
    let text = witness.succeeds(&["list"], "");
    assert!(
        text.ends_with(&format!("  from 127.0.0.1  [{label}]\n")),
        "{text}"
    );

    // Both hosts reach the witness, but not each other.
    let verb = |scene: &Scene, verb| {
        drop(
            scene
                .cluster
                .expect_done(A, &[verb, "pbx-b"])
                .expect("done"),
        )
    };
    verb(&scene, "disconnect");
    await_list(&mut scene.cluster, "degraded", true);
    verb(&scene, "connect");
    await_list(&mut scene.cluster, "ok", false);
    scene.cluster.kill(B).expect("killed");
    await_list(&mut scene.cluster, "degraded", true);
}

#[test]
fn of_two_hosts_that_shut_down_at_once_exactly_one_may_go() {
    let witness = Witness::started();
    let (scene, _) = serving(&witness, witness.port.number());
    let guard = |node| {
        let mut command = Command::new(&programs().replctl);
        command.arg("--config").arg(scene.cluster.config());
        command.args([
            "--node",
            scene.cluster.name(node),
            "can-stop",
            "--announce",
            "--wait",
            "120",
        ]);
        command.spawn().expect("replctl starts")
    };
    let (mut guards, began) = ([A, B].map(guard), Instant::now());
    let first = loop {
        let ended = guards
            .iter_mut()
            .position(|g| g.try_wait().expect("a child").is_some());
        if let Some(node) = ended {
            break node;
        }
        assert!(began.elapsed() < BOUND, "both hosts wait");
        std::thread::sleep(Duration::from_millis(20));
    };
    assert!(guards[first].wait().expect("it has ended").success());
    let second = 1 - first;
    let refused = scene
        .cluster
        .ctl(second, &["can-stop"], BOUND)
        .expect("it runs");
    assert_eq!(refused.code, exit::NO_QUORUM);
    assert!(
        refused.stderr.contains("is about to stop"),
        "{}",
        refused.stderr
    );
    assert!(guards[second].try_wait().expect("a child").is_none());
    scene
        .cluster
        .expect_done(first, &["can-stop", "--withdraw"])
        .expect("withdrawn");
    assert!(guards[second].wait().expect("it ends").success());
}
