//! Tests of the admin protocol's encoding, and of its client.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use super::client::{Client, ClientError};
use super::protocol::{Request, Response};
use super::*;
use crate::config::Config;
use crate::fixtures::example;

/// Returns whether `whole` has every key of `part`, with the same value.
fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => part
            .iter()
            .all(|(key, part)| whole.get(key).is_some_and(|w| contains(w, part))),
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(w, p)| contains(w, p))
        }
        _ => whole == part,
    }
}

#[test]
fn the_status_has_the_keys_of_the_contract() {
    let contract: Value = serde_json::from_str(
        r#"{
  "resource": "pbx", "node": "pbx-a", "role": "Primary", "epoch": 3,
  "primary": "pbx-a", "quorum": true, "suspended": "no", "health": "ok", "health_reason": "",
  "seq": {"admitted": 9123, "durable": 9123, "committed": 9123, "applied": 8800},
  "volumes": [{"name": "db", "size": 8589934592, "disk_state": "UpToDate", "nbd_clients": 1,
               "uri": "nbd+unix:///db?socket=/run/replicator/pbx/nbd.sock"}],
  "peers": [{"name": "pbx-b", "role": "Secondary", "connection": "Connected", "replication": "Established",
             "disk_state": "UpToDate", "durable_seq": 9123, "behind_bytes": 0, "sync_percent": 100.0}]
}"#,
    )
    .unwrap();
    let status = serde_json::to_value(example()).unwrap();
    assert!(contains(&status, &contract), "{status:#}");
    assert_eq!(status["memory_locked"], Value::Null);
    assert!(status.as_object().unwrap().contains_key("memory_locked"));
    assert_eq!(serde_json::from_value::<Status>(status).unwrap(), example());
}

#[test]
fn requests_keep_their_json_encoding() {
    for (request, text) in [
        (Request::Status, json!({"verb": "status"})),
        (
            Request::Promote {
                timeout_ms: 30_000,
                force: false,
            },
            json!({"verb": "promote", "timeout_ms": 30_000, "force": false}),
        ),
        (
            Request::Demote { force: true },
            json!({"verb": "demote", "force": true}),
        ),
        (
            Request::SuspendIo { timeout_ms: 10_000 },
            json!({"verb": "suspend-io", "timeout_ms": 10_000}),
        ),
        (
            Request::Verify {
                repair: true,
                bytes_per_second: 4096,
            },
            json!({"verb": "verify", "repair": true, "bytes_per_second": 4096}),
        ),
        (Request::StopVerify, json!({"verb": "stop-verify"})),
        (Request::ResumeIo, json!({"verb": "resume-io"})),
        (
            Request::Connect { peer: "b".into() },
            json!({"verb": "connect", "peer": "b"}),
        ),
    ] {
        assert_eq!(serde_json::to_value(&request).unwrap(), text);
        assert_eq!(serde_json::from_value::<Request>(text).unwrap(), request);
    }
    for bad in [
        "{}",
        "{\"verb\":\"format\"}",
        "{\"verb\":\"promote\"}",
        "[]",
        "\"status\"",
    ] {
        assert!(serde_json::from_str::<Request>(bad).is_err(), "{bad}");
    }
}

#[test]
fn errors_carry_the_exit_code() {
    let error = Response::Error(AdminError::new(ExitCode::NotUpToDate, "x"));
    let text = serde_json::to_value(&error).unwrap();
    assert_eq!(text, json!({"error": {"code": 17, "message": "x"}}));
    assert_eq!(serde_json::from_value::<Response>(text).unwrap(), error);
    assert!(serde_json::from_str::<Response>("{\"error\":{\"code\":4,\"message\":\"\"}}").is_err());
    let codes: Vec<u8> = ExitCode::ALL.into_iter().map(u8::from).collect();
    assert_eq!(codes, [0, 1, 2, 3, 10, 11, 12, 17]);
}

/// An error quotes the request. That can be as long as a line, and grows when it is escaped again.
#[test]
fn an_error_that_quotes_any_request_is_one_printable_line() {
    for sent in ["x", "\\n", "\\u0001", "\\u001b[2J", "\\u00e4"] {
        let verb = sent.repeat((LINE_BYTES_MAX - 20) / sent.len());
        let error = Request::read(format!("{{\"verb\":\"{verb}\"}}").as_bytes()).unwrap_err();
        assert!(error.message.contains("use the same version of replctl"));
        assert!(!error.message.contains(char::is_control));
        assert!(to_line(&Response::Error(error)).is_some(), "{sent}");
    }
}

#[test]
fn an_event_is_one_line() {
    let mut status = example();
    status.notice = "two\nlines\tand more".into();
    for event in changes(None, &status, "") {
        assert_eq!(event.to_string().lines().count(), 1, "{event}");
    }
}

#[test]
fn events_report_the_state_and_then_the_changes() {
    let before = example();
    let all = changes(None, &before, "T");
    assert_eq!(all.len(), 3);
    assert!(all.iter().all(|event| event.kind == EventKind::Exists));
    assert!(changes(Some(&before), &before, "T").is_empty());

    let mut after = before.clone();
    after.seq.admitted = Some(10_000);
    after.peers[0].durable_seq = Some(10_000);
    assert!(changes(Some(&before), &after, "T").is_empty());

    after.peers[0].connection = Connection::Connecting;
    after.peers[0].connection_reason = Some("it is gone".into());
    after.volumes.clear();
    let changed = changes(Some(&before), &after, "T");
    let lines: Vec<String> = changed.iter().map(ToString::to_string).collect();
    assert_eq!(
        lines,
        [
            "T change peer pbx-b connection:Connecting connection_reason:\"it is gone\"",
            "T destroy volume db"
        ]
    );
}

#[test]
fn times_are_utc() {
    for (seconds, text) in [
        (0, "1970-01-01T00:00:00.007Z"),
        (951_782_400, "2000-02-29T00:00:00.007Z"),
        (1_709_251_199, "2024-02-29T23:59:59.007Z"),
        (4_107_542_400, "2100-03-01T00:00:00.007Z"),
    ] {
        assert_eq!(
            timestamp(UNIX_EPOCH + Duration::from_millis(seconds * 1000 + 7)),
            text
        );
    }
}

#[test]
fn lines_are_split_and_bounded() {
    let mut lines = LineBuffer::default();
    lines.push(b"one\ntw");
    assert_eq!(lines.next_line(), Ok(Some(b"one".to_vec())));
    assert_eq!(lines.next_line(), Ok(None));
    lines.push(b"o\n\n");
    assert_eq!(lines.next_line(), Ok(Some(b"two".to_vec())));
    assert_eq!(lines.next_line(), Ok(Some(Vec::new())));
    lines.push(&vec![b'x'; LINE_BYTES_MAX - 1]);
    assert_eq!(lines.next_line(), Ok(None));
    lines.push(b"\n");
    assert_eq!(
        lines.next_line().unwrap().unwrap().len(),
        LINE_BYTES_MAX - 1
    );
    lines.push(&vec![b'x'; LINE_BYTES_MAX]);
    assert_eq!(lines.next_line(), Err(LineError::TooLong));
}

#[test]
fn the_client_waits_longer_than_the_time_out_of_its_request() {
    let (volume, peer, timeout_ms) = (String::from("db"), String::from("b"), 3_600_000);
    let requests = [
        Request::Promote {
            timeout_ms,
            force: false,
        },
        Request::Resize {
            volume: volume.clone(),
            size: 1 << 30,
            force: false,
            timeout_ms,
        },
        Request::AddVolume {
            volume: volume.clone(),
            timeout_ms,
        },
        Request::RemoveVolume { volume, timeout_ms },
        Request::Return { peer, timeout_ms },
    ];
    for request in requests {
        let answer_timeout = client::answer_timeout(&request);
        assert!(
            answer_timeout > Duration::from_millis(timeout_ms),
            "{request:?}"
        );
    }
}

/// Starts a fake `repld` for node pbx-a of resource pbx. It serves one connection, and returns the
/// requests that it received.
fn pbx_a(socket: &Path) -> JoinHandle<Vec<Value>> {
    let listener = UnixListener::bind(socket).unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(stream.try_clone().unwrap()).lines();
        let mut asked = Vec::new();
        for line in lines.map_while(Result::ok) {
            let request: Value = serde_json::from_str(&line).unwrap();
            let answer = match request["verb"].as_str() {
                Some("status" | "watch") => Response::Status(Box::new(example())),
                _ => Response::Done {
                    notice: None,
                    lines: Vec::new(),
                },
            };
            asked.push(request);
            stream.write_all(&to_line(&answer).unwrap()).unwrap();
        }
        asked
    })
}

#[test]
fn a_request_for_a_node_reaches_no_other_one() {
    let demote = Request::Demote { force: true };
    let invalidate = Request::Invalidate {
        timeout_ms: 1,
        force: true,
    };
    for request in [demote, invalidate, Request::Events, Request::Status] {
        let is_status = request == Request::Status;
        for (resource, name) in [("pbx", "pbx-a"), ("pbx", "pbx-b"), ("other", "pbx-a")] {
            let dir = tempfile::tempdir().unwrap();
            // As in the README: all nodes have the same run_dir.
            let run_dir = dir.path().display();
            let node = |name: &str, port: u16| {
                format!(
                    "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\ndata_dir = \"/d\"\nrun_dir = \"{run_dir}\"\n"
                )
            };
            let text = format!(
                "resource = \"{resource}\"\njournal = {{ size = \"16MiB\" }}\nvolume = [{{ name = \"db\", size = 4096 }}]\n{}{}",
                node("pbx-a", 7001),
                node("pbx-b", 7002)
            );
            let config = Config::parse(Path::new("pbx.toml"), &text).unwrap();
            let (_, node) = config.node(name).unwrap();
            let repld = pbx_a(&node.admin_socket());
            let mut client = Client::connect_to(node).unwrap();
            let first = client.request(&request);
            let second = client.request(&request);
            drop(client);
            let asked: Vec<Value> = repld.join().unwrap();
            let status = json!({"verb": "status"});
            let request = serde_json::to_value(&request).unwrap();
            if (resource, name) == ("pbx", "pbx-a") {
                assert!(first.is_ok() && second.is_ok());
                let asked_first = if is_status { vec![] } else { vec![status] };
                assert_eq!(
                    asked,
                    [asked_first, vec![request.clone(), request]].concat()
                );
                continue;
            }
            for answer in [first, second] {
                let error = answer.unwrap_err();
                assert!(matches!(error, ClientError::OtherNode { .. }), "{error}");
                let text = error.to_string();
                let meant = format!("{name} of {resource}");
                assert!(
                    text.contains("pbx-a of resource pbx") && text.contains(&meant),
                    "{text}"
                );
            }
            assert_eq!(asked, [status.clone(), status]);
        }
    }
}

#[test]
fn a_running_node_is_found_after_its_run_dir_was_edited() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display();
    let text = format!(
        "resource = \"pbx\"\njournal = {{ size = \"16MiB\" }}\nvolume = [{{ name = \"db\", size = 4096 }}]\n[[node]]\n\
         name = \"pbx-a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"{place}\"\nrun_dir = \"{place}/new\"\n"
    );
    let config = Config::parse(Path::new("pbx.toml"), &text).unwrap();
    let node = &config.nodes[0];
    let absent = |path: &str| match Client::connect_to(node) {
        Err(error @ ClientError::Absent { .. }) => assert!(error.to_string().contains(path)),
        other => panic!("{other:?}"),
    };
    absent("new/admin.sock does not exist");
    std::os::unix::fs::symlink(dir.path(), dir.path().join("run_dir")).unwrap();
    absent("new/admin.sock does not exist");
    let runs = UnixListener::bind(dir.path().join("admin.sock")).unwrap();
    Client::connect_to(node).unwrap();
    drop(runs);
    absent("new/admin.sock does not exist");
}

#[test]
fn a_refusal_of_the_connection_reaches_the_caller() {
    let dir = tempfile::tempdir().unwrap();
    let text = format!(
        "resource = \"pbx\"\njournal = {{ size = \"16MiB\" }}\nvolume = [{{ name = \"db\", size = 4096 }}]\n[[node]]\n\
         name = \"pbx-a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"/d\"\nrun_dir = \"{}\"\n",
        dir.path().display()
    );
    let config = Config::parse(Path::new("pbx.toml"), &text).unwrap();
    let listener = UnixListener::bind(config.nodes[0].admin_socket()).unwrap();
    let refusal = Response::Error(AdminError::new(ExitCode::Failed, "only root may"));
    let answer = refusal.clone();
    let repld = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(&to_line(&answer).unwrap()).unwrap();
    });
    let mut client = Client::connect_to(&config.nodes[0]).unwrap();
    repld.join().unwrap();
    let answer = client.request(&Request::Demote { force: true });
    assert_eq!(answer.unwrap(), refusal);
}

#[test]
fn permission_denied_is_not_reported_as_a_stopped_daemon() {
    let absent = |kind: std::io::ErrorKind| {
        let source = kind.into();
        let path = "/run/r/admin.sock".into();
        super::client::ClientError::Absent { path, source }.to_string()
    };
    let text = absent(std::io::ErrorKind::PermissionDenied);
    assert!(
        text.contains("as root") && !text.contains("not running"),
        "{text}"
    );
    assert!(absent(std::io::ErrorKind::NotFound).contains("not running"));
}

#[test]
fn each_part_of_the_state_has_an_event_with_its_own_key() {
    type Change = fn(&mut Status);
    let cases: [(Change, &str); 12] = [
        (|s| s.role = Role::Secondary, "pbx role:Secondary"),
        (|s| s.primary = None, "pbx primary:null"),
        (|s| s.quorum = Some(false), "pbx quorum:false"),
        (|s| s.fenced = Some(true), "pbx fenced:true"),
        (|s| s.suspended = Suspended::User, "pbx suspended:user"),
        (|s| s.health = Health::Down, "pbx health:down"),
        (|s| s.volumes[0].size = 4096, "db size:4096"),
        (
            |s| s.volumes[0].disk_state = DiskState::Failed,
            "db disk_state:Failed",
        ),
        (|s| s.peers[0].role = Role::Unknown, "pbx-b role:Unknown"),
        (
            |s| s.peers[0].replication = Replication::Off,
            "pbx-b replication:Off",
        ),
        (|s| s.peers[0].fenced = Some(true), "pbx-b fenced:true"),
        (
            |s| s.peers[0].disk_state = DiskState::Failed,
            "pbx-b disk_state:Failed",
        ),
    ];
    for (change, end) in cases {
        let mut after = example();
        change(&mut after);
        let events = changes(Some(&example()), &after, "T");
        assert!(
            matches!(&events[..], [only] if only.to_string().ends_with(end)),
            "{end}"
        );
    }
}

#[test]
fn an_empty_value_and_one_with_a_quote_are_quoted_in_an_event() {
    let (mut before, mut after) = (example(), example());
    (before.notice, after.health_reason) = ("soon".into(), "a\"b".into());
    assert_eq!(
        changes(Some(&before), &after, "T")[0].to_string(),
        r#"T change resource pbx health_reason:"a\"b" notice:"""#
    );
}

#[test]
fn each_refusal_of_the_core_has_its_exit_code() {
    use replicator::io::AdminError::{Failed, NoData, NoQuorum, OtherPrimary};
    let refusals: [fn(_) -> _; 4] = [Failed, NoQuorum, OtherPrimary, NoData];
    let codes = refusals.map(|refusal| {
        u8::from(AdminError::refusal(&refusal("".into()), super::next_steps::word).code)
    });
    assert_eq!(codes, [1, 10, 11, 17]);
}

#[test]
fn a_line_that_can_be_written_can_be_read_and_no_longer_one() {
    for (bytes, fits) in [(LINE_BYTES_MAX, true), (LINE_BYTES_MAX + 1, false)] {
        // JSON adds two quotes, and the line its newline.
        let text = "x".repeat(bytes - 3);
        assert_eq!(to_line(&text).is_some(), fits);
        let mut lines = LineBuffer::default();
        lines.push(format!("{text:?}\n").as_bytes());
        assert_eq!(lines.next_line().is_ok(), fits);
    }
}

#[test]
fn a_failed_query_has_the_kind_of_its_error() {
    use std::io::ErrorKind;
    let absent = |kind: ErrorKind| ClientError::Absent {
        path: "/s".into(),
        source: kind.into(),
    };
    for (error, kind) in [
        (absent(ErrorKind::NotFound), SilenceKind::NotListening),
        (
            absent(ErrorKind::ConnectionRefused),
            SilenceKind::NotListening,
        ),
        (absent(ErrorKind::PermissionDenied), SilenceKind::NoAnswer),
        (ClientError::Closed, SilenceKind::NoAnswer),
    ] {
        assert_eq!(Silence::from(error).kind, kind);
    }
}

#[test]
fn a_query_to_or_from_a_witness_may_take_half_a_lease() {
    let config = crate::fixtures::Site::new("abw").config;
    let ms = |(from, to): (usize, usize)| {
        remote::least_timeout(&config, &config.nodes[from], &config.nodes[to]).as_millis()
    };
    assert_eq!([(0, 1), (0, 2), (2, 0)].map(ms), [0, 500, 500]);
}

#[test]
fn the_history_names_the_peer_or_the_volume_of_a_command_and_omits_a_dry_run() {
    for (fields, command) in [
        (r#""drop","peer":"b""#, Some("drop b")),
        (
            r#""resize","volume":"db","size":1,"force":false"#,
            Some("resize db"),
        ),
        (
            r#""take-lease","volume":"db","take_over":false"#,
            Some("attach db"),
        ),
        (r#""adjust""#, Some("adjust")),
        (r#""adjust","dry_run":true"#, None),
    ] {
        let line = format!(r#"{{"verb":{fields},"timeout_ms":1}}"#);
        let request = protocol::Request::read(line.as_bytes()).unwrap();
        assert_eq!(request.command().as_deref(), command);
    }
}

#[test]
fn a_known_record_survives_the_export_name_and_orders_by_epoch_first() {
    use lease::KnownRecord;
    let record = KnownRecord { epoch: 3, seq: 70 };
    assert_eq!(
        KnownRecord::split(&record.added_to("db@1.2")),
        Some(("db@1.2", Some(record)))
    );
    assert_eq!(KnownRecord::split("db@1.2"), Some(("db@1.2", None)));
    assert_eq!(["x+3", "x+3.", "x+.7"].map(KnownRecord::split), [None; 3]);
    assert_eq!(KnownRecord::of(record.id()), record);
    assert!(record < KnownRecord { epoch: 4, seq: 1 });
}

#[test]
fn each_node_of_the_core_s_votes_gets_its_own_name() {
    use replicator::types::NodeId;
    let core = replicator::view::votes::Votes {
        superseded_by: Some(NodeId(0)),
        withheld: [(NodeId(1), NodeId(2))].into_iter().collect(),
        copied: Some(NodeId(3)),
        distrusted: Some(NodeId(4)),
        ahead: None,
    };
    let votes = votes::Votes::new(&core, |node| Some(node.0.to_string()));
    let expected = json!({
        "superseded_by": "0", "withheld": [{"witness": "1", "forced": "2"}],
        "copied": "3", "distrusted": "4", "ahead": null,
    });
    assert_eq!(serde_json::to_value(votes).unwrap(), expected);
}

#[test]
fn a_primary_that_discards_its_data_first_stops_its_service_and_steps_down() {
    let mut config = crate::fixtures::Site::new("ab").with("[failover]\nunit = 'a.target'\n");
    config.file = crate::config::DEFAULT_FILE.into();
    let steps = [
        "systemctl stop replicator-failover@pbx",
        "replctl demote --force",
        "echo pbx | replctl invalidate --force",
    ];
    let command =
        |config: &Config, is_primary| repairs::discard(config, "a", "b", is_primary).command;
    assert_eq!(command(&config, true), Some(steps.join(" && ")));
    assert_eq!(command(&config, false), Some(steps[2].to_owned()));
    config.failover = None;
    assert_eq!(command(&config, true), Some(steps[1..].join(" && ")));
    let confirmed = repairs::confirm_stopped(&config, "a", "b", true);
    assert_eq!(
        confirmed.command.unwrap(),
        "echo b | replctl confirm-stopped b"
    );
}
