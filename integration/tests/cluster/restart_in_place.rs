//! `repld` replaces its program in place: the pid, the role and the write leases stay, and each
//! step that fails leaves a safe state.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::thread::JoinHandle;

use integration::{BOUND, Scene, programs, small};
use repl_cluster::admin::{AdminError, ExitCode, Role};
use repl_cluster::restart::{self, Options, RestartError, Restarted, STANDBY_FLAG};
use tools::cluster::{Host, Spec, exit};

use crate::fencing::{agent, fence};
use crate::write_leases::{await_owner, await_report, block, connect, node, take};

/// The longest reservation, so that a slow machine cannot outlast it.
fn options() -> Options {
    Options {
        reservation_ms: restart::RESERVATION_MS_MAX,
        ..Options::default()
    }
}

fn request(scene: &Scene, at: usize) -> Result<Restarted, RestartError> {
    restart::request(&node(scene, at), &options())
}

fn refusal(scene: &Scene) -> AdminError {
    match request(scene, 0) {
        Err(RestartError::Refused(error)) => error,
        other => panic!("no refusal: {other:?}"),
    }
}

/// A cluster whose Primary, node 0, runs `repld` through a link that a test can replace.
struct Installation {
    scene: Scene,
    dir: tempfile::TempDir,
}

impl Installation {
    fn new() -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let program = dir.path().join("repld");
        symlink(&programs().repld, &program).expect("linked");
        // The shell drops the usual path, which is its first argument.
        let enter = [
            "sh",
            "-c",
            "shift; exec \"$0\" \"$@\"",
            program.to_str().expect("text"),
        ];
        let host = Host {
            address: std::net::Ipv4Addr::LOCALHOST,
            enter: enter.map(String::from).to_vec(),
        };
        let scene = Scene::serving(Spec {
            hosts: vec![host],
            ..small()
        });
        Self { scene, dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Installs a script that runs `standby` as the standby and `daemon` otherwise, and then the
    /// real program.
    fn install(&self, standby: &str, daemon: &str) {
        let (new, real) = (self.path("new"), programs().repld.display());
        let script = format!(
            "#!/bin/sh\nif [ \"$1\" = {STANDBY_FLAG} ]; then {standby}; else {daemon}; fi\n\
             exec '{real}' \"$@\"\n"
        );
        fs::write(&new, script).expect("written");
        fs::set_permissions(&new, fs::Permissions::from_mode(0o755)).expect("executable");
        fs::rename(new, self.path("repld")).expect("installed");
    }

    /// Begins a restart, and returns while the new program waits for [`Self::proceed`].
    fn stall(&mut self) -> JoinHandle<Result<Restarted, RestartError>> {
        let wait = "touch \"$0.waits\"; until [ -e \"$0.go\" ]; do sleep 0.02; done";
        self.install(":", wait);
        let (node, waits) = (node(&self.scene, 0), self.path("repld.waits"));
        let restart = std::thread::spawn(move || restart::request(&node, &options()));
        let stalled = self.scene.cluster.wait("the new program runs", BOUND, |_| {
            Ok(waits.metadata().map_err(|error| error.to_string()))
        });
        stalled.expect("it runs");
        restart
    }

    fn proceed(&self) {
        fs::write(self.path("repld.go"), "").expect("written");
    }

    fn is_announced(&self) -> bool {
        restart::current(&node(&self.scene, 0).run_dir).is_some()
    }

    /// Checks that no reservation is left: another node can take over.
    fn expect_release(&mut self) {
        assert!(!self.is_announced());
        for node in 0..3 {
            await_report(&mut self.scene, node, "no reservation", |r| {
                r.restart.is_none()
            });
        }
        self.scene.cluster.kill(0).expect("killed");
        self.scene.promote(1);
    }
}

#[test]
fn a_restart_keeps_the_process_the_role_and_the_write_lease() {
    let mut installation = Installation::new();
    let scene = &mut installation.scene;
    let lease = take(scene, 0, false).expect("granted");
    let descriptors = |scene: &Scene| {
        let pid = scene.cluster.pid(0).expect("it runs");
        let all = fs::read_dir(format!("/proc/{pid}/fd")).expect("readable");
        let targets = all.flatten().filter_map(|fd| fs::read_link(fd.path()).ok());
        targets.filter(|target| target.ends_with("lock")).count()
    };
    for round in 1..=3 {
        let mut owner = connect(scene, 0, &lease);
        owner.write_at(0, &[round; 4096], true).expect("written");
        await_owner(scene, 0, true);
        let before = await_report(scene, 0, "a status", |_| true);
        let restarted = request(scene, 0).expect("restarted");
        println!("the pause was {} ms", restarted.pause_ms);
        assert!(restarted.is_primary);
        scene.cluster.ensure_running(0).expect("the same process");
        let after = await_report(scene, 0, "a status", |_| true);
        assert!(after.role == Role::Primary && after.started_ms > before.started_ms);
        assert_eq!(block(&mut connect(scene, 0, &lease), 0), [round; 4096]);
        assert_eq!(descriptors(scene), 1);
    }
    let pid = scene.cluster.pid(0).expect("it runs");
    let ended = scene.cluster.wait("the standby has ended", BOUND, |_| {
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let children = children.unwrap_or_default();
        Ok(children.is_empty().then_some(()).ok_or(children))
    });
    ended.expect("no child is left");

    assert!(!request(scene, 2).expect("restarted").is_primary);
    scene.await_caught_up(2, 0);
    installation.expect_release();
}

#[test]
fn a_restart_that_cannot_succeed_is_refused_before_anything_stops() {
    let mut installation = Installation::new();
    let mut client = installation.scene.open(0, "db");
    await_report(&mut installation.scene, 0, "a client", |r| {
        r.volumes[0].nbd_clients == Some(1)
    });
    assert_eq!(refusal(&installation.scene).code, ExitCode::InUse);
    let (primary, mut forced) = (node(&installation.scene, 0), options());
    forced.force = true;
    let mut expect_refusal = |why: &str| {
        let refusal = restart::request(&primary, &forced);
        let Err(RestartError::Refused(error)) = refusal else {
            panic!("{why}: {refusal:?}");
        };
        assert!(error.message.contains(why), "{error}");
        assert_eq!(restart::current(&primary.run_dir), None);
        client.flush().expect("the client is still served");
    };

    let file = installation.scene.cluster.config();
    let text = fs::read_to_string(file).expect("readable");
    for (broken, why) in [
        (format!("{text}\nsurprise = 1\n"), "surprise"),
        (
            text.replace("pbx-a/run", "pbx-a/moved"),
            "run_dir has changed",
        ),
    ] {
        fs::write(file, broken).expect("written");
        expect_refusal(why);
    }
    fs::write(file, text).expect("written");
    for (standby, why) in [
        ("exit 1", "exited without a message"),
        (
            "echo \"unexpected argument '$1'\" >&2; exit 2",
            "cannot restart in place",
        ),
        ("ulimit -v 131072", "of memory beside the running repld"),
    ] {
        installation.install(standby, ":");
        expect_refusal(why);
    }
    fs::remove_file(installation.path("repld")).expect("removed");
    expect_refusal("does not exist");
    installation.install(":", ":");
    let cluster = &installation.scene.cluster;
    cluster.expect_done(0, &["suspend-io"]).expect("held");
    expect_refusal("writes are held");
    cluster.ctl(0, &["resume-io"], BOUND).expect("replctl runs");
    installation.expect_release();
}

#[test]
fn no_other_node_is_promoted_meanwhile_and_a_killed_restart_is_continued() {
    let mut installation = Installation::new();
    let restart = installation.stall();
    let scene = &mut installation.scene;
    assert!(restart::current(&node(scene, 0).run_dir).is_some_and(|r| r.reserved));
    await_report(scene, 1, "the reservation is shown", |report| {
        report.restart.as_ref().is_some_and(|r| r.node == "pbx-a")
    });
    // The time-out is longer than the lease.
    let promotion = scene.cluster.ctl(1, &["promote", "--timeout", "2"], BOUND);
    assert_ne!(promotion.expect("replctl runs").code, exit::DONE);
    let second = scene.cluster.ctl(0, &["create", "--wipe"], BOUND);
    let second = second.expect("replctl runs");
    assert!(second.stderr.contains("is locked"), "{}", second.stderr);
    let (code, message) = agent(scene, 0, "action=monitor\n");
    assert_eq!(code, 0, "the fence device has failed: {message}");

    scene.cluster.kill(0).expect("killed");
    // The script's `sleep` has inherited the lock, and outlives the script for a moment.
    let lock = node(scene, 0).data_dir.join("lock");
    let released = scene.cluster.wait("the lock is free", BOUND, |_| {
        let file = fs::File::open(&lock).expect("the lock file");
        Ok(file.try_lock_shared().map_err(|error| error.to_string()))
    });
    released.expect("it is free");
    installation.proceed();
    installation
        .scene
        .cluster
        .start(0)
        .expect("it starts again");
    let restarted = restart.join().expect("no panic").expect("restarted");
    assert!(restarted.is_primary);
    installation.expect_release();
}

#[test]
fn a_fence_overrides_the_reservation() {
    let mut installation = Installation::new();
    let restart = installation.stall();
    assert_eq!(fence(&installation.scene, 1, &["fence", "pbx-a"]).0, 0);
    installation.scene.promote(1);
    installation.proceed();
    let result = restart.join().expect("no panic");
    assert!(matches!(result, Err(RestartError::Failed(_))), "{result:?}");
    assert!(!installation.is_announced());
    installation.scene.await_caught_up(0, 1);
}

#[test]
fn the_old_program_continues_if_the_new_one_cannot_be_executed() {
    let mut installation = Installation::new();
    installation.install("rm \"$0\"", ":");
    let result = request(&installation.scene, 0);
    let Err(RestartError::Failed(error)) = result else {
        panic!("{result:?}");
    };
    assert!(
        error.message.contains("the old program runs again"),
        "{error}"
    );
    let scene = &mut installation.scene;
    scene.verify(0);
    // A signal still drains the node, and does not just kill it.
    assert!(scene.cluster.terminate(0).expect("stopped").success());
    scene.promote(1);
}

#[test]
fn a_secondary_does_not_restart_if_that_could_fail_the_primarys_clients() {
    let mut scene = Scene::serving(Spec {
        on_no_quorum: Some("io-error".into()),
        ..small()
    });
    scene.await_caught_up(1, 0);
    scene.cluster.kill(2).expect("killed");
    scene.await_peer_down(1, 2);
    let refused = scene
        .cluster
        .wait("pbx-b knows the Primary", BOUND, |cluster| {
            let config = repl_cluster::config::Config::load(cluster.config()).expect("a config");
            Ok(match restart::request(&config.nodes[1], &options()) {
                Err(RestartError::Refused(error)) => Ok(error),
                other => Err(format!("{other:?}")),
            })
        });
    let refused = refused.expect("a refusal");
    assert!(refused.message.contains("replctl drop pbx-b"), "{refused}");
}

#[test]
fn a_node_does_not_restart_with_files_that_do_not_lead_to_its_peers() {
    let mut scene = Scene::serving(small());
    let file = scene.cluster.config().to_owned();
    let good = fs::read_to_string(&file).expect("readable");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let unused = taken.local_addr().expect("its address").to_string();
    drop(taken);
    let moved = |at| good.replace(&node(&scene, at).address.to_string(), &unused);
    let edits = [
        (0, moved(1), "pbx-b runs at"),
        (1, moved(0), "pbx-a runs at"),
        (2, moved(2), "may not look for pbx-c"),
        (
            0,
            crate::add_node::without(&good, "pbx-c"),
            "pbx-c is not in the file",
        ),
    ];
    let refuses = |scene: &Scene, at, cause: &str| {
        let refused = scene.cluster.ctl(at, &["restart"], BOUND).expect("it ends");
        assert!(
            refused.stderr.contains("nothing was restarted"),
            "{refused:?}"
        );
        assert!(refused.stderr.contains(cause), "{refused:?}");
    };
    scene.await_caught_up(1, 0);
    scene.await_caught_up(2, 0);
    for (at, text, cause) in edits {
        fs::write(&file, text).expect("written");
        refuses(&scene, at, cause);
    }
    fs::write(&file, good).expect("written");
    scene
        .cluster
        .expect_done(2, &["restart"])
        .expect("restarted");
}

#[test]
fn an_adopted_disk_has_write_leases_and_restarts_in_place() {
    let mut scene = Scene::configured(Spec {
        nodes: vec!["pbx-a".into()],
        ..small()
    });
    fs::create_dir_all(scene.cluster.data_dir(0)).expect("made");
    for (volume, bytes) in small().volumes {
        let image = fs::File::create(scene.cluster.store(0, &volume)).expect("made");
        image.set_len(bytes).expect("sized");
    }
    let created = scene.cluster.expect_done(0, &["create", "--adopt"]);
    created.expect("adopted");
    scene.cluster.start(0).expect("it starts");
    scene.promote(0);
    let lease = take(&scene, 0, false).expect("granted");
    assert!(request(&scene, 0).expect("restarted").is_primary);
    connect(&mut scene, 0, &lease).flush().expect("served");
}
