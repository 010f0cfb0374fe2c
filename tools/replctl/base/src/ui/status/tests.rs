//! Tests of the text that `replctl status` prints.

use repl_cluster::admin::*;
use repl_cluster::admin::{Advice, Diagnosis, Judgement, Silence};
use repl_cluster::config::{Config, DEFAULT_FILE};
use repl_testing::{assert_contains, example_status as example};

use super::{Asked, all, bytes};

pub(super) fn config() -> Config {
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
    let report = status.clone();
    super::table(&report, &report.causes(&config()), colour)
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
        assert_contains(&table, &[text]);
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
    let (mut a, mut b) = (a, b);
    a.diagnosis = Some(Diagnosis::default());
    b.primary = None;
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
    assert_contains(&text, &[bar, "pbx-a is verifying"]);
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
    let expected = [
        "NO QUORUM",
        "I/O SUSPENDED (quorum)",
        "MEMORY NOT LOCKED",
        "BAD BLOCKS 3, 2 of them repaired",
        "LOST BLOCKS 1",
        "CHECKSUMS LOST (5 pages)",
        "DATA THREAD STALLED for 4 s",
    ];
    assert_contains(&text, &expected);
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

/// Returns the table of the example with `change` applied, without causes.
fn table_with(change: impl FnOnce(&mut Status)) -> String {
    let mut report = example();
    change(&mut report);
    super::table(&report, &[], false)
}

#[test]
fn the_rest_of_a_reservation_is_rounded_up() {
    for (left_ms, seconds) in [(1, 1), (1000, 1), (1001, 2)] {
        let restart = serde_json::json!({ "node": "pbx-b", "left_ms": left_ms });
        let text = table_with(|r| r.restart = serde_json::from_value(restart).unwrap());
        assert_contains(&text, &[&format!("restart of pbx-b, {seconds} s left")]);
    }
}

#[test]
fn delays_are_shown_from_one_second_and_rounded_down() {
    for (ms, is_shown) in [(999, false), (1000, true), (1999, true)] {
        let text = table_with(|r| (r.seq.unapplied_ms, r.last_progress_ms) = (Some(ms), Some(ms)));
        assert_eq!(
            [" s behind", "STALLED", "(1 s behind)", "STALLED for 1 s"]
                .map(|part| text.contains(part)),
            [is_shown; 4],
            "{text}"
        );
    }
}

#[test]
fn a_cell_of_a_bar_is_filled_only_when_it_is_complete() {
    let filled =
        [0.0, 4.1, 4.2, 99.9, 100.0].map(|percent| super::bar(percent).matches('#').count());
    assert_eq!(filled, [0, 0, 1, 23, 24]);
}

#[test]
fn a_long_resync_has_hours_minutes_and_seconds() {
    let mut peer = example().peers.remove(0);
    (peer.sync_left_bytes, peer.sync_seconds_left) = (Some(1), Some(7384));
    assert!(
        super::resync("", &peer)
            .unwrap()
            .ends_with(", 2:03:04 to go\n")
    );
}

#[test]
fn a_single_bad_or_lost_block_is_reported() {
    let facts = |count: u32| {
        let blocks = Some(count.into());
        super::integrity(&IntegrityStatus {
            bad_blocks: blocks,
            repaired_blocks: None,
            lost_blocks: blocks,
            sums_pages_lost: Some(count),
        })
        .len()
    };
    assert_eq!([0, 1].map(facts), [0, 3]);
}

#[test]
fn a_new_resource_differs_from_one_that_has_lost_its_primary() {
    for (epoch, fenced, line) in [
        (0, false, "  never promoted; quorum unknown\n"),
        (
            1,
            true,
            "  no known Primary, epoch 1; quorum unknown; FENCED\n",
        ),
    ] {
        let text = table_with(|r| {
            (r.primary, r.quorum) = (None, None);
            (r.epoch, r.fenced) = (epoch, Some(fenced));
        });
        assert_contains(&text, &[line]);
    }
}

#[test]
fn a_peer_gets_a_line_for_each_remark_that_no_cause_has() {
    let text = table_with(|r| {
        let peers = &mut r.peers;
        (peers[0].membership, peers[0].fenced) = (Some(Membership::Member), Some(false));
        (peers[1].membership, peers[1].fenced) = (Some(Membership::Out), Some(true));
    });
    assert!(
        text.contains("  pbx-c: not a member\n  pbx-c: fenced\n  pbx-c: connection refused\n")
            && !text.contains("pbx-b:"),
        "{text}"
    );
}

#[test]
fn the_advice_on_clients_needs_a_client_on_any_volume() {
    for clients in [0, 1] {
        let text = table_with(|r| {
            repl_testing::add_volume(r, DiskState::UpToDate);
            (r.volumes[0].nbd_clients, r.volumes[1].nbd_clients) = (Some(0), Some(clients));
        });
        assert_eq!(text.contains("clients: detach"), clients == 1, "{text}");
    }
}

#[test]
fn each_write_lease_shows_its_owner_and_its_connection() {
    let leases = [
        (Some("pbx-b"), Some(true)),
        (Some("pbx-c"), Some(false)),
        (None, None),
    ];
    let text = table_with(|r| {
        r.write_leases = leases
            .map(|(owner, connected)| repl_testing::write_lease(owner, connected))
            .into()
    });
    for end in ["pbx-b, connected", "pbx-c, not connected", "a removed node"] {
        assert_contains(&text, &[&format!("  db: write lease 2 of {end}\n")]);
    }
}

#[test]
fn a_step_that_can_lose_data_lacks_its_answer() {
    let mut found = example().causes(&config()).remove(0);
    found.advice = vec![
        Advice::run("a", "force it", "replctl promote --force")
            .confirmed("pbx")
            .losing("writes"),
    ];
    let screen = super::paragraphs(&[found], false);
    assert_contains(&screen, &["LOSE writes\n    replctl promote --force\n"]);
}
