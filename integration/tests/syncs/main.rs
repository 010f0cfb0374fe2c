//! The syncs outside the data path, which only a power cut would miss. The real programs run under
//! a [`tracer`], and the [`ledger`] tells what is not durable. `power` covers the data path.

mod ledger;
mod tracer;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use integration::machine::{SANDBOX, has_ptrace, has_sandbox};
use integration::{BOUND, Scene, programs, small};
use tempfile::TempDir;
use tools::cluster::{Port, Spec};
use tools::demo::scratch_dir;

use ledger::{assert_durable, at_risk, before_rename};
use tracer::{Call, Traced};

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

#[track_caller]
fn until(what: &str, mut is: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is() {
        assert!(began.elapsed() < BOUND, "{what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A host with the data node `a` and the witness `w`. None of their directories exists yet.
struct Host {
    root: PathBuf,
    _dir: TempDir,
    _ports: [Port; 2],
}

impl Host {
    fn new() -> Self {
        let dir = scratch_dir(None).expect("a directory");
        let root = dir.path().canonicalize().expect("it exists");
        let ports = [(); 2].map(|()| Port::reserve().expect("a port"));
        let place = root.display();
        let mut config = format!(
            "resource = \"pbx\"\njournal = {{ size = \"16MiB\" }}\npolicy = {{ memory = \"64MiB\" }}\n\
             volume = [{{ name = \"db\", size = \"1MiB\", store = \"{place}/disks/db.img\" }}]\n"
        );
        for (name, port) in ["a", "w"].into_iter().zip(&ports) {
            config += &format!(
                "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{}\"\n\
                 data_dir = \"{place}/lib/%n\"\nrun_dir = \"{place}/run/%n\"\n",
                port.number()
            );
        }
        fs::write(root.join("pbx.toml"), config + "role = \"witness\"\n").expect("a config");
        Self {
            root,
            _dir: dir,
            _ports: ports,
        }
    }

    fn start(&self, program: &Path, node: &str, verb: &[&str]) -> Traced {
        let config = self.root.join("pbx.toml");
        Traced::start(
            program,
            &[&["--config", text(&config), "--node", node], verb].concat(),
        )
    }

    /// Runs `replctl`, and asserts that all its changes are durable when it ends.
    #[track_caller]
    fn replctl(&self, node: &str, verb: &[&str]) -> Vec<Call> {
        let calls = self.start(&programs().replctl, node, verb).finish();
        assert_durable(&calls, &self.root);
        calls
    }
}

#[test]
fn a_node_s_metadata_appears_only_after_all_its_other_files_are_durable() {
    if !has_ptrace() {
        return;
    }
    let host = Host::new();
    let (meta, store) = (host.root.join("lib/a/meta"), host.root.join("disks/db.img"));
    for verb in [
        &["create"][..],
        &["create", "--wipe", "--seed"],
        &["create", "--wipe", "--adopt"],
    ] {
        let calls = host.replctl("a", verb);
        let unfinished = at_risk(before_rename(&calls, &meta), &host.root);
        assert_eq!(unfinished, [meta.with_extension("new")], "{verb:?}");
        assert!(calls.contains(&Call::Sync(store.clone())), "{verb:?}");
        // The next round keeps data, so it writes checksums.
        fs::write(&store, "calls").expect("the store is written");
    }
    before_rename(
        &host.replctl("w", &["create"]),
        &host.root.join("lib/w/meta"),
    );
}

#[test]
fn old_metadata_is_durably_gone_before_a_wipe_touches_the_store() {
    if !has_ptrace() {
        return;
    }
    let host = Host::new();
    host.replctl("a", &["create"]);
    let calls = host.replctl("a", &["create", "--wipe"]);
    let wipe = Call::Remove(host.root.join("disks/db.img"));
    let before = &calls[..calls.iter().position(|call| *call == wipe).expect("a wipe")];
    assert!(before.contains(&Call::Remove(host.root.join("lib/a/meta"))));
    assert_durable(before, &host.root);
}

#[test]
fn secrets_and_certificates_are_replaced_in_one_durable_step() {
    if !has_ptrace() {
        return;
    }
    let host = Host::new();
    let client = host.root.join("clients/backup");
    for (verb, file) in [
        (&["certs", "new"][..], "pbx.secret"),
        (&["certs", "roll"], "pbx.secret"),
        (
            &["certs", "client", "backup", "--dir", text(&client)],
            "clients/backup/client-key.pem",
        ),
        (&["certs", "nodes"], "tls/ca-key.pem"),
        (&["certs", "nodes"], "tls/a-key.pem"),
    ] {
        before_rename(&host.replctl("a", verb), &host.root.join(file));
    }
}

#[test]
fn repld_syncs_the_metadata_of_its_predecessor_and_its_own_records() {
    if !has_ptrace() {
        return;
    }
    let host = Host::new();
    host.replctl("a", &["create"]);
    let (repld, data_dir) = (
        host.start(&programs().repld, "a", &[]),
        host.root.join("lib/a"),
    );
    let dates = data_dir.join("verify.json");
    until("the dates are durable", || {
        dates.exists() && !at_risk(&repld.calls(), &data_dir).contains(&dates)
    });
    let calls = repld.calls();
    assert!(before_rename(&calls, &dates).contains(&Call::Sync(data_dir.join("meta"))));
}

/// `power` sees the syncs that the reactor asks for. This test sees them arrive in the kernel.
#[test]
fn the_plain_engine_syncs_the_journal_and_the_store() {
    if !has_ptrace() || !has_sandbox() {
        return;
    }
    let scene = Scene::configured(Spec {
        nodes: vec!["a".into()],
        ..small()
    });
    scene.cluster.create(0).expect("created");
    let (program, config) = (text(&programs().repld), text(scene.cluster.config()));
    let repld = Traced::start(
        SANDBOX[0].as_ref(),
        &[SANDBOX[1], program, "--config", config, "--node", "a"],
    );
    until("repld answers", || scene.cluster.status(0).is_ok());
    scene.promote(0);
    scene.write(&mut scene.open(0, "db"), "db", 0..8192, false);

    let data_dir = scene.cluster.data_dir(0).canonicalize().expect("it exists");
    let (journal, store) = (data_dir.join("journal"), data_dir.join("db.img"));
    let calls = repld.calls();
    // On overlayfs a plain write and a sync take the place of RWF_DSYNC.
    let writes = [Call::DurableWrite, Call::Change].map(|call| call(journal.clone()));
    assert!(
        writes.iter().any(|write| calls.contains(write)),
        "{calls:?}"
    );
    until("the journal is durable", || {
        !at_risk(&repld.calls(), &data_dir).contains(&journal)
    });

    repld.terminate();
    let calls = repld.finish();
    assert!(calls.contains(&Call::Change(store.clone())), "{calls:?}");
    assert!(!at_risk(&calls, &data_dir).contains(&store), "{calls:?}");
}

#[test]
fn the_way_back_to_drbd_records_each_step_and_retires_the_node_before_drbd_starts() {
    if !has_ptrace() {
        return;
    }
    let host = Host::new();
    host.replctl("a", &["create"]);
    let (root, data_dir) = (host.root.display(), host.root.join("lib/a"));
    let record = r#"{"resource": "r0", "step": "switched", "volume_bytes": {"db": 1048576}}"#;
    fs::write(data_dir.join("drbd.json"), record).expect("a record");
    let drbdadm = format!(
        "case $* in\n'dump-xml r0') echo '<resource name=\"r0\"><host name=\"a\"><volume vnr=\"0\">\
         <device minor=\"999\"/><disk>{root}/disks/db.img</disk></volume>\
         <address port=\"1\">127.0.0.1</address></host></resource>' ;;\n\
         get-gi*) exit 1 ;;\n\
         dump-md*) echo No valid meta data found >&2; exit 1 ;;\n\
         --dry-run*) echo drbdmeta 999 v08 {root}/disks/db.img internal create-md ;;\nesac"
    );
    let bin = host.root.join("bin");
    fs::create_dir(&bin).expect("a directory");
    for (name, script) in [
        ("drbdadm", drbdadm.as_str()),
        ("drbdsetup", "echo exists resource name:r0 role:Secondary"),
        ("drbdmeta", "echo '# bm_offset 1048576'"),
        ("findmnt", "echo '{\"filesystems\": []}'"),
    ] {
        fs::write(bin.join(name), format!("#!/bin/sh\n{script}\n")).expect("a stand-in");
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o700)).expect("it exists");
    }
    // Only the stand-ins can be found.
    let (path, config) = (
        format!("PATH={}", bin.display()),
        host.root.join("pbx.toml"),
    );
    let replctl = [&path, text(&programs().replctl), "--config", text(&config)];
    let args = [&replctl[..], &["--node", "a", "drbd", "revert", "r0"]].concat();
    let calls = Traced::start("/usr/bin/env".as_ref(), &args).finish();

    assert_durable(&calls, &host.root);
    let before = before_rename(&calls, &data_dir.join("meta.reverting"));
    before_rename(before, &data_dir.join("drbd.json"));
    assert_durable(before, &host.root);
    for (at, call) in calls.iter().enumerate() {
        if matches!(call, Call::Rename(..) | Call::Remove(_)) {
            assert_durable(&calls[..at], &host.root);
        }
    }
}

/// `repl-witness`, and two data nodes that are enrolled there.
struct Witness {
    traced: Traced,
    scene: Scene,
    root: PathBuf,
    id: String,
    port: Port,
}

fn witness_program() -> PathBuf {
    programs().repld.with_file_name("repl-witness")
}

impl Witness {
    fn enrolled() -> Self {
        let port = Port::reserve().expect("a port");
        let scene = Scene::configured(Spec {
            nodes: vec!["a".into(), "b".into()],
            more: format!(
                "\n[[node]]\nname = \"w\"\naddress = \"127.0.0.1:{}\"\nrole = \"witness\"\n\
                 daemon = \"repl-witness\"\n",
                port.number()
            ),
            ..small()
        });
        let root = scene.cluster.dir().canonicalize().expect("it exists");
        let root = root.join("w");
        scene
            .cluster
            .expect_done(0, &["certs", "new"])
            .expect("a secret");
        let enrolment = scene.cluster.expect_done(0, &["certs", "witness"]);
        let file = root.with_extension("enrolment");
        fs::write(&file, enrolment.expect("an enrolment").stdout).expect("it is saved");
        let traced = serve(&root, &port);
        let added = ask(&root, &["add", text(&file)]).expect("it is added");
        let id = added.split([' ', '.']).nth(1).expect("an id").to_owned();
        Self {
            traced,
            scene,
            root,
            id,
            port,
        }
    }

    fn file(&self, kind: &str) -> PathBuf {
        self.root.join(format!("{}.{kind}", self.id))
    }
}

fn serve(dir: &Path, port: &Port) -> Traced {
    let address = format!("127.0.0.1:{}", port.number());
    let traced = Traced::start(
        &witness_program(),
        &["serve", "--dir", text(dir), "--listen", &address],
    );
    until("the witness answers", || ask(dir, &["list"]).is_some());
    traced
}

/// Runs a verb of `repl-witness`, and returns its output if it succeeds.
fn ask(dir: &Path, verb: &[&str]) -> Option<String> {
    let output = Command::new(witness_program())
        .args(["--dir", text(dir)])
        .args(verb)
        .output();
    let output = output.ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}

#[test]
fn each_command_of_the_witness_is_durable_when_it_is_answered() {
    if !has_ptrace() {
        return;
    }
    let witness = Witness::enrolled();
    let (root, state, enrolment) = (&witness.root, witness.file("state"), witness.file("toml"));
    let calls = witness.traced.calls();
    // The core may be writing the state by now.
    let created = before_rename(&calls, &state).len();
    let opened = calls[created..]
        .iter()
        .position(|call| *call == Call::Sync(state.clone()));
    assert_durable(&calls[..created + opened.expect("a sync")], root);

    ask(root, &["label", &witness.id, "Miller"]).expect("a label");
    let calls = witness.traced.calls();
    assert!(before_rename(&calls, &enrolment).len() > created);
    assert!(!at_risk(&calls, root).contains(&enrolment));

    // A state without its enrolment could return as an old copy of itself.
    ask(root, &["remove", &witness.id]).expect("it is removed");
    let calls = witness.traced.calls();
    let last = calls
        .iter()
        .position(|call| *call == Call::Remove(enrolment.clone()));
    let before = &calls[..last.expect("the enrolment is removed")];
    assert!(before.contains(&Call::Remove(state)));
    assert_durable(before, root);
    assert_durable(&calls, root);
}

#[test]
fn a_restarted_witness_syncs_its_state_before_it_uses_it() {
    if !has_ptrace() {
        return;
    }
    let witness = Witness::enrolled();
    let state = witness.file("state");
    drop(witness.traced);
    let calls = serve(&witness.root, &witness.port).calls();
    let is_of_state =
        |call: &&Call| matches!(call, Call::Sync(file) | Call::Change(file) if *file == state);
    assert_eq!(
        calls.iter().find(is_of_state),
        Some(&Call::Sync(state.clone()))
    );
}

#[test]
fn the_witness_gives_no_vote_before_its_sync_has_returned() {
    if !has_ptrace() {
        return;
    }
    let mut witness = Witness::enrolled();
    let cluster = &mut witness.scene.cluster;
    cluster.create_and_start().expect("the nodes start");
    cluster.promote(0, BOUND).expect("a is promoted");
    let is_ok = || {
        cluster
            .ctl(0, &["status", "--all"], BOUND)
            .is_ok_and(|s| s.stdout.contains("pbx is ok"))
    };
    until("all nodes count", is_ok);

    witness.traced.hold_votes(true);
    cluster.kill(0).expect("a is killed");
    let try_promotion = || {
        let promoted = cluster.ctl(1, &["promote", "--timeout", "2"], BOUND);
        assert_ne!(promoted.expect("replctl runs").code, 0);
    };
    until("b asks for the vote", || {
        try_promotion();
        witness.traced.has_held()
    });
    try_promotion();
    witness.traced.hold_votes(false);
    cluster.promote(1, BOUND).expect("b is promoted");
}
