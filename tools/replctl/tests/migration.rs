//! `replctl` in the middle of a move from DRBD. DRBD's tools and `repld` are stand-ins.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};

use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{AdminError, ExitCode, Status, to_line};
use serde_json::{Value, json};
use tempfile::TempDir;
use tools::cluster::Port;

/// A peer's connection and membership.
type Peer = (&'static str, &'static str);
const ABSENT: Peer = ("Connecting", "out");
const JOINED: Peer = ("Connected", "out");
const MEMBER: Peer = ("Connected", "member");

/// The host of node `a`. The node `b` has data too, and `w` is a witness.
struct Host {
    dir: TempDir,
    _ports: [Port; 3],
}

impl Host {
    fn at(step: &str) -> Self {
        let dir = TempDir::new().expect("a directory");
        let ports = [(); 3].map(|()| Port::reserve().expect("a port"));
        let root = dir.path().display();
        let mut config = "resource = \"pbx\"\njournal = { size = \"16MiB\" }\n\
                          volume = [{ name = \"db\", size = \"1MiB\" }]\n"
            .to_owned();
        for (name, port) in ["a", "b", "w"].into_iter().zip(&ports) {
            config += &format!(
                "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{}\"\n\
                 data_dir = \"{root}/%n\"\nrun_dir = \"{root}/%n\"\n",
                port.number()
            );
        }
        let drbdadm = format!(
            "#!/bin/sh\n[ \"$*\" = 'dump-xml r0' ] && echo '<resource name=\"r0\"><host name=\"a\">\
             <volume vnr=\"0\"><device minor=\"999\"/><disk>{root}/a/db.img</disk></volume>\
             <address port=\"{}\">127.0.0.1</address></host></resource>'\n",
            ports[0].number()
        );
        fs::create_dir(dir.path().join("a")).expect("a directory");
        for (name, text) in [
            ("pbx.toml", config + "role = \"witness\"\n"),
            ("a/db.img", String::new()),
            (
                "a/drbd.json",
                json!({ "resource": "r0", "step": step }).to_string(),
            ),
            ("drbdadm", drbdadm),
        ] {
            let file = dir.path().join(name);
            fs::write(&file, text).expect("the file is written");
            fs::set_permissions(file, fs::Permissions::from_mode(0o700)).expect("it exists");
        }
        Self { dir, _ports: ports }
    }

    fn step(&self) -> Value {
        let bytes = fs::read(self.dir.path().join("a/drbd.json")).expect("the record");
        serde_json::from_slice::<Value>(&bytes).expect("JSON")["step"].take()
    }

    /// Starts a `repld` that has this status and refuses to admit `refused`. Returns the other
    /// requests that it gets.
    fn serve(&self, status: Value, refused: &'static str) -> Receiver<Request> {
        let listener = UnixListener::bind(self.dir.path().join("a/admin.sock")).expect("a socket");
        let report: Status = serde_json::from_value(status).expect("a status");
        let (sender, requests) = channel();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (report, sender) = (report.clone(), sender.clone());
                std::thread::spawn(move || answer(&stream, &report, refused, &sender));
            }
        });
        requests
    }

    /// Runs `replctl`, and checks its exit code. Returns its stderr.
    #[track_caller]
    fn run(&self, verb: &str, code: i32) -> String {
        let output = Command::new(env!("CARGO_BIN_EXE_replctl"))
            // No program of this machine can be found.
            .env("PATH", self.dir.path())
            .arg("--config")
            .arg(self.dir.path().join("pbx.toml"))
            .args(["--node", "a"])
            .args(verb.split(' '))
            .stdin(Stdio::null())
            .output()
            .expect("replctl starts");
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        String::from_utf8(output.stderr).expect("text")
    }
}

fn answer(mut stream: &UnixStream, report: &Status, refused: &str, requests: &Sender<Request>) {
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let response = match serde_json::from_str(&line).expect("a request") {
            Request::Watch => return,
            Request::Status => Response::Status(report.clone().into()),
            Request::Replace { peer, .. } if peer == refused => {
                Response::Error(AdminError::new(ExitCode::Failed, "its disk is full"))
            }
            request => {
                // Not every test looks at the requests.
                let _ = requests.send(request);
                Response::DONE
            }
        };
        let _ = stream.write_all(&to_line(&response).expect("a line"));
    }
}

/// Returns the status of `a` as Primary.
fn status(b: Peer, w: Peer) -> Value {
    let peer = |name, role, (connection, membership): Peer| {
        json!({ "name": name, "role": role, "connection": connection, "membership": membership,
                "replication": "Established", "disk_state": "UpToDate" })
    };
    json!({
        "resource": "pbx", "node": "a", "role": "Primary", "membership": "member", "epoch": 3,
        "primary": "a", "quorum": true, "suspended": "no", "health": "ok", "health_reason": "",
        "seq": {}, "version": "0.2.0", "lease_left_ms": 900,
        "volumes": [{ "name": "db", "size": 1 << 20, "disk_state": "UpToDate", "uri": "" }],
        "peers": [peer("b", "Secondary", b), peer("w", "Witness", w)],
        "limits": { "journal": {}, "memory": {}, "nbd_connections_max": 0, "lease_ms": 1000,
                    "nbd_negotiating_max": 0, "admin_connections_max": 0 },
    })
}

/// Returns the status of `a` after it has joined the Primary `b`.
fn joined() -> Value {
    let mut status = status(MEMBER, ABSENT);
    (status["role"], status["primary"]) = ("Secondary".into(), "b".into());
    (status["membership"], status["peers"][0]["role"]) = ("joining".into(), "Primary".into());
    status
}

fn admitted(requests: &Receiver<Request>) -> String {
    let name = |request| match request {
        Request::Replace { peer, .. } => peer,
        other => panic!("{other:?}"),
    };
    requests.try_iter().map(name).collect()
}

#[test]
fn finish_changes_nothing_on_a_host_that_has_not_completed_the_switch() {
    for step in ["prepared", "adopted", "joined", "back"] {
        let host = Host::at(step);
        let requests = host.serve(status(JOINED, JOINED), "");
        let text = host.run("drbd finish r0", 1);
        assert!(
            text.contains("nothing was changed: run this on the host that has"),
            "{text}"
        );
        assert_eq!(
            (admitted(&requests), host.step()),
            (String::new(), step.into())
        );
    }
}

/// Returns a host on its way back, with this record and a `drbdmeta` that runs `script`.
fn going_back(mut record: Value, script: &str) -> Host {
    let host = Host::at("reverting");
    let path = |name| host.dir.path().join(name);
    (record["resource"], record["step"]) = ("r0".into(), "reverting".into());
    record["volume_bytes"] = json!({ "db": 1 << 20 });
    let root = host.dir.path().display();
    let drbdadm = fs::read_to_string(path("drbdadm")).expect("the stand-in")
        + &format!(
            "case $* in\n--dry-run*) echo drbdmeta 999 v09 {root}/a/db.img internal create-md 2 ;;\n\
             dump-md*) echo No valid meta data found >&2; exit 1 ;;\nget-gi*) exit 1 ;;\nesac\n"
        );
    for (name, text) in [
        ("a/drbd.json", record.to_string()),
        ("drbdadm", drbdadm),
        ("drbdsetup", "#!/bin/sh\n".to_owned()),
        (
            "drbdmeta",
            format!("#!/bin/sh\necho \"$*\" >> {root}/calls\n{script}\n"),
        ),
    ] {
        fs::write(path(name), text).expect("the file is written");
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o700)).expect("it exists");
    }
    host
}

#[test]
fn the_way_back_is_refused_first_if_the_metadata_would_cut_the_volume_or_drbdmeta_objects() {
    let geometry = json!({ "peers": 7, "bitmap_block_bytes": 32768, "log_stripes": 2, "log_stripe_blocks": 8 });
    let recorded = "create-md 7 --al-stripes=2 --al-stripe-size-kB=32 --bitmap-block-size=32768";
    for (record, script, words, call) in [
        (
            json!({}),
            "echo '# bm_offset 1044480'",
            "would leave room for 1044480 bytes",
            "create-md 2 ",
        ),
        (
            json!({ "geometries": { "db": geometry } }),
            "echo Operation refused.; exit 40",
            "Operation refused",
            recorded,
        ),
    ] {
        let host = going_back(record, script);
        for verb in ["drbd revert r0", "drbd switch-back r0"] {
            let text = host.run(verb, 1);
            assert!(
                text.contains("nothing was changed") && text.contains(words),
                "{text}"
            );
        }
        let calls = fs::read_to_string(host.dir.path().join("calls")).expect("drbdmeta has run");
        assert!(calls.contains(call) && !calls.contains("db.img"), "{calls}");
    }
}

#[test]
fn the_way_back_is_refused_first_without_the_module_of_drbd() {
    let host = going_back(json!({}), "echo '# bm_offset 1048576'");
    fs::write(host.dir.path().join("drbdsetup"), "#!/bin/sh\nexit 20\n").expect("a stand-in");
    let text = host.run("drbd switch-back r0", 1);
    assert!(
        text.contains("nothing was changed") && text.contains("modprobe drbd"),
        "{text}"
    );
}

#[test]
fn finish_needs_a_primary_that_answers() {
    let host = Host::at("switched");
    host.run("drbd finish r0", 3);
    let requests = host.serve(joined(), "");
    assert!(
        host.run("drbd finish r0", 1)
            .contains("this node is not Primary")
    );
    assert_eq!(
        (admitted(&requests), host.step()),
        (String::new(), "switched".into())
    );
}

#[test]
fn finish_admits_the_witness_only_after_a_second_copy_and_ends_only_with_all_nodes() {
    for (b, w, refused, expected, is_finished) in [
        (ABSENT, JOINED, "", "", false),
        (JOINED, JOINED, "b", "", false),
        (JOINED, JOINED, "w", "b", false),
        (JOINED, ABSENT, "", "b", false),
        (JOINED, JOINED, "", "bw", true),
        (MEMBER, JOINED, "", "w", true),
    ] {
        let host = Host::at("switched");
        let requests = host.serve(status(b, w), refused);
        host.run("drbd finish r0", i32::from(!is_finished));
        assert_eq!(admitted(&requests), expected);
        assert_eq!(
            host.step(),
            if is_finished { "finished" } else { "switched" }
        );
    }
}

#[test]
fn finish_on_a_standby_reports_success_only_if_it_sees_all_nodes_admitted() {
    assert!(
        Host::at("finished")
            .run("drbd finish r0", 1)
            .contains("unknown")
    );
    for (w, code) in [(JOINED, 1), (MEMBER, 0)] {
        let (host, mut status) = (Host::at("finished"), status(MEMBER, w));
        (status["role"], status["primary"]) = ("Secondary".into(), Value::Null);
        host.serve(status, "");
        let text = host.run("drbd finish r0", code);
        assert_eq!(text.contains("not all nodes are admitted"), code == 1);
    }
}

#[test]
fn replace_refuses_the_witness_while_there_is_one_copy() {
    for (b, peer, is_refused) in [
        (JOINED, "w", true),
        (MEMBER, "w", false),
        (JOINED, "b", false),
    ] {
        let host = Host::at("switched");
        host.serve(status(b, JOINED), "");
        // The next obstacle is the missing confirmation.
        let text = host.run(&format!("replace {peer}"), if is_refused { 1 } else { 2 });
        assert_eq!(text.contains("with only one copy"), is_refused, "{text}");
    }
}

#[test]
fn resize_warns_while_the_way_back_is_open() {
    for (step, warns) in [("adopted", true), ("switched", true), ("finished", false)] {
        let host = Host::at(step);
        host.serve(status(ABSENT, ABSENT), "");
        let text = host.run("resize db 2MiB", 0);
        assert_eq!(
            text.contains("drbd switch-back is refused"),
            warns,
            "{step}: {text}"
        );
    }
}

#[test]
fn the_host_with_the_only_copy_cannot_stop_and_announces_nothing() {
    let host = Host::at("switched");
    let requests = host.serve(status(ABSENT, ABSENT), "");
    let text = host.run("can-stop --announce", 10);
    assert!(
        text.contains("no other node can take over from a"),
        "{text}"
    );
    let requests = Vec::from_iter(requests.try_iter());
    let is_withdrawn =
        matches!(&requests[..], [Request::SetFindings { findings, .. }] if findings.is_empty());
    assert!(is_withdrawn, "{requests:?}");
}

#[test]
fn a_host_that_is_not_admitted_yet_may_stop_with_a_warning() {
    let host = Host::at("joined");
    let requests = host.serve(joined(), "");
    let text = host.run("can-stop --announce", 0);
    assert!(
        text.contains("warning: ") && text.contains("a is still joining"),
        "{text}"
    );
    let requests = Vec::from_iter(requests.try_iter());
    let is_announced = matches!(&requests[..], [Request::SetFindings { findings, lifetime_ms: Some(_), .. }] if findings.len() == 1);
    assert!(is_announced, "{requests:?}");
}
