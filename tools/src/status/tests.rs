//! Tests of the text that `replctl status` prints.

use nbd_server::admin::*;
use nbd_server::internal::admin::{Diagnosis, Judgement, Silence};

use nbd_server::config::{Config, DEFAULT_FILE};

use super::{Asked, all, bytes};

fn config() -> Config {
    let mut text = String::from(
        "resource = \"pbx\"\njournal = { size = \"1GiB\" }\nvolume = [{ name = \"db\", size = \"8GiB\" }]\n",
    );
    for (port, name) in (7000..).zip(["pbx-a", "pbx-b", "pbx-c"]) {
        text += &format!(
            "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\ndata_dir = \"/d/%n\"\nrun_dir = \"/r/%n\"\n"
        );
    }
    Config::parse(DEFAULT_FILE.as_ref(), &text).unwrap()
}

fn table(status: &Status, colour: bool) -> String {
    let report = Report::from(status.clone());
    super::table(&report, &report.causes(&config()), colour)
}

pub(crate) fn example() -> Status {
    serde_json::from_str(
        r#"{"resource":"pbx","node":"pbx-a","role":"Primary","epoch":3,"primary":"pbx-a","quorum":true,
        "suspended":"no","health":"degraded","health_reason":"pbx-c can not be reached",
        "seq":{"admitted":9123,"durable":9123,"committed":9123,"applied":8800},
        "volumes":[{"name":"db","size":8589934592,"disk_state":"UpToDate","nbd_clients":1,
                    "uri":"nbd+unix:///db?socket=/run/nbd.sock"}],
        "peers":[{"name":"pbx-b","role":"Secondary","connection":"Connected","replication":"Established",
                  "disk_state":"UpToDate","durable_seq":9123,"behind_bytes":0,"sync_percent":100.0,
                  "connection_reason":null},
                 {"name":"pbx-c","role":"Unknown","connection":"Connecting","replication":"Off",
                  "disk_state":"DUnknown","durable_seq":null,"behind_bytes":null,"sync_percent":null,
                  "connection_reason":"connection refused"}],
        "version":"0.1.0","memory_locked":true,"last_progress_ms":3,
        "limits":{"journal":{"size":1073741824,"used":1572864},
                  "memory":{"size":null,"used":null,"registered":null},"requests":0,"requests_max":1,
                  "nbd_connections_max":1024,"nbd_negotiating_max":100,"admin_connections_max":64,
                  "lease_ms":1000}}"#,
    )
    .unwrap()
}

#[test]
fn the_table_of_a_degraded_primary_shows_the_absent_peer() {
    let expected = "\
pbx on pbx-a: Primary, degraded

pbx-c is not connected to pbx-a: connection refused [not-connected]
  on pbx-a: ask all nodes for the next step
    replctl status --all

pbx-a reports: pbx-c can not be reached [node-fault]
  on pbx-a: read its log
    journalctl -u repld@pbx -n 50 --no-pager

  primary pbx-a, epoch 3; quorum
  committed 9123, applied 8800; journal 1.5 MiB of 1 GiB

  VOLUME  SIZE   DISK      CLIENTS  URI
  db      8 GiB  UpToDate  1        nbd+unix:///db?socket=/run/nbd.sock

  PEER   ROLE       CONNECTION  REPLICATION  DISK      BEHIND  SYNC
  pbx-b  Secondary  Connected   Established  UpToDate  0 B     100.0%
  pbx-c  Unknown    Connecting  Off          DUnknown  ?       ?
  clients: detach a volume before you restore a backup to it, or cached writes will damage it
";
    assert_eq!(table(&example(), false), expected);
    assert!(table(&example(), true).contains("\x1b[33mdegraded\x1b[0m"));
}

#[test]
fn the_status_names_unencrypted_connections() {
    let mut status = example();
    let mut shows = |encrypted: [Option<bool>; 2], text: &str| {
        status.peers[0].encrypted = encrypted[0];
        status.peers[1].encrypted = encrypted[1];
        let table = table(&status, false);
        assert_eq!(table.contains("encrypted"), !text.is_empty(), "{table}");
        assert!(table.contains(text), "{table}");
    };
    shows([None, None], "");
    shows(
        [Some(false), Some(false)],
        "; not encrypted: pbx-b, pbx-c\n",
    );
    shows([Some(true), Some(false)], "; not encrypted: pbx-c\n");
    shows(
        [Some(true), Some(true)],
        "; all connections are encrypted\n",
    );
    shows([Some(true), None], "; all connections are encrypted\n");
}

#[test]
fn all_nodes_with_one_that_is_down_and_one_in_a_resync() {
    let a = example();
    let mut b = Status {
        node: "pbx-b".into(),
        role: Role::Secondary,
        health_reason: "past the Primary's journal: a resync brings what changed".into(),
        ..a.clone()
    };
    b.volumes[0].disk_state = DiskState::Outdated;
    b.volumes[0].nbd_clients = Some(0);
    b.peers[0].name = "pbx-a".into();
    b.peers[0].connection = Connection::Connecting;
    b.peers[0].connection_reason = Some("the cable is out".into());
    b.peers[0].replication = Replication::SyncTarget;
    b.peers[0].sync_percent = Some(25.0);
    b.peers[0].sync_left_bytes = Some(3 << 30);
    let (mut a, mut b) = (Report::from(a), Report::from(b));
    a.diagnosis = Some(Diagnosis::default());
    b.status.primary = None;
    let silence = Silence::from("pbx-c can not be asked: no answer within 2 s".to_owned());
    let verdict = Judgement::new(&config(), &[Ok(&a), Ok(&b), Err(&silence)].map(Some));
    let answers = [
        ("pbx-a", Ok(&a)),
        ("pbx-b", Ok(&b)),
        ("pbx-c", Err(&*silence.why)),
    ];
    let answers = answers.map(|(node, said)| Asked { node, said });
    let expected = "\
pbx is degraded: pbx-a serves; if another node fails now, I/O stops: pbx-c is down

pbx-a and pbx-b both run, but are not connected: the cable is out [not-connected]
  on pbx-a: check the network and the firewall towards pbx-b
  on pbx-b: check the network and the firewall towards pbx-a

pbx-c is down: its host is off or cut off, or repld hangs [node-down]
  on pbx-c: switch the host on, or repair its network
  on pbx-c: start repld; if that fails, replctl check there names the cause
    systemctl start repld@pbx
  on pbx-c: only if its disks are lost, create the node on empty ones
  THIS CAN LOSE the copy on its former disks
    systemctl stop repld@pbx && replctl create && systemctl start repld@pbx

pbx-b reports: past the Primary's journal: a resync brings what changed [node-fault]
  on pbx-b: read its log
    journalctl -u repld@pbx -n 50 --no-pager

  VOLUME  SIZE   CLIENTS
  db      8 GiB  1 on pbx-a

  NODE   ROLE       HEALTH     DISK      BEHIND  NOT CONNECTED TO
  pbx-a  Primary    degraded   UpToDate          pbx-c
  pbx-b  Secondary  degraded   Outdated  0 B     pbx-a, pbx-c
  pbx-c  ?          no answer  ?         ?       ?
  pbx-c can not be asked: no answer within 2 s
  pbx-c: pbx-a says Connecting (connection refused)
  pbx-c: pbx-b says Connecting (connection refused)
  pbx-b: resync from pbx-a [######..................] 25.0%, 3 GiB left
";
    assert_eq!(all("pbx", &verdict, &answers, false), expected);
}

#[test]
fn a_resync_shows_its_progress_rate_and_remaining_time() {
    let mut status = example();
    let peer = &mut status.peers[0];
    peer.replication = Replication::SyncSource;
    peer.sync_percent = Some(25.0);
    peer.sync_left_bytes = Some(3 << 30);
    let line = |status: &Status| {
        let text = table(status, false);
        let line = text.lines().find(|l| l.contains("[#"));
        line.map(str::to_owned)
    };
    let bar = "  pbx-b: SyncSource [######..................] 25.0%, 3 GiB left";
    assert_eq!(line(&status).as_deref(), Some(bar), "at first");
    let peer = &mut status.peers[0];
    peer.sync_bytes_per_second = Some(1 << 20);
    peer.sync_seconds_left = Some(3 * 1024);
    let full_line = format!("{bar}, 1 MiB per second, 0:51:12 to go");
    assert_eq!(line(&status), Some(full_line));
    status.peers[0].sync_left_bytes = None;
    assert_eq!(line(&status), None, "once it is over");
}

#[test]
fn a_verification_has_a_bar_on_the_node_that_runs_it() {
    let mut status = example();
    let running = VerifyRun {
        by: "pbx-a".into(),
        counts: Some(VerifyCounts::default()),
        left_bytes: Some(3 << 30),
        percent: Some(25.0),
    };
    let elsewhere = VerifyRun {
        counts: None,
        left_bytes: None,
        percent: None,
        ..running.clone()
    };
    let bar = "  verify [######..................] 25.0%, 3 GiB left\n";
    status.verify.running = Some(running);
    let text = table(&status, false);
    assert!(
        text.contains(bar) && text.contains("pbx-a is verifying"),
        "{text}"
    );
    status.verify.running = Some(elsewhere);
    let text = table(&status, false);
    assert!(
        text.contains("pbx-a is verifying") && !text.contains("[#"),
        "{text}"
    );
}

#[test]
fn serious_faults_are_printed_in_capitals() {
    let mut status = example();
    status.quorum = Some(false);
    status.suspended = Suspended::Quorum;
    status.last_progress_ms = Some(4200);
    status.memory_locked = Some(false);
    status.integrity = IntegrityStatus {
        bad_blocks: Some(3),
        repaired_blocks: Some(2),
        lost_blocks: Some(1),
        sums_pages_lost: Some(5),
    };
    let text = table(&status, false);
    for loud in [
        "NO QUORUM",
        "I/O SUSPENDED (quorum)",
        "MEMORY NOT LOCKED",
        "BAD BLOCKS 3, 2 of them repaired",
        "LOST BLOCKS 1",
        "CHECKSUMS LOST (5 pages)",
        "DATA THREAD STALLED for 4 s",
    ] {
        assert!(text.contains(loud), "{text}");
    }
}

#[test]
fn bytes_are_readable() {
    for (count, text) in [
        (0, "0 B"),
        (1023, "1023 B"),
        (1536, "1.5 KiB"),
        (1 << 30, "1 GiB"),
        (u64::MAX, "16384 PiB"),
    ] {
        assert_eq!(bytes(count), text);
    }
}

#[test]
fn a_notice_gets_its_own_line() {
    let mut status = example();
    assert!(!table(&status, false).contains("replctl promote"));
    status.notice = "nobody serves: run replctl promote".into();
    let text = table(&status, false);
    assert!(text.contains("\n  nobody serves: run replctl promote\n"));
}
