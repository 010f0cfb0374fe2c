//! The verdict for each typical state of a cluster.

use std::path::Path;

use super::*;
use crate::admin::{
    Finding, IntegrityStatus, Limits, SeqStatus, Severity, VerifyStatus, VolumeStatus,
};

/// The statuses of a cluster. At first all nodes answer and `a` is Primary. A witness is named `w`.
struct Scene {
    config: Config,
    statuses: Vec<Result<Status, String>>,
    reports: Vec<Report>,
}

impl Scene {
    fn new(names: &str) -> Self {
        let mut text = String::from(
            "resource = \"pbx\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"64MiB\" }]\n",
        );
        for (index, name) in names.chars().enumerate() {
            let role = if name == 'w' { "witness" } else { "data" };
            text += &format!(
                "[[node]]\nname = \"{name}\"\nrole = \"{role}\"\naddress = \"127.0.0.1:{}\"\ndata_dir = \"/d/%n\"\nrun_dir = \"/r/%n\"\n",
                7000 + index
            );
        }
        let config = Config::parse(Path::new("pbx.toml"), &text).unwrap();
        let names: Vec<_> = config.nodes.iter().map(|n| n.name.clone()).collect();
        let statuses = names.iter().map(|name| Ok(status(name, &names))).collect();
        Self {
            config,
            statuses,
            reports: Vec::new(),
        }
    }

    fn index(&self, name: &str) -> usize {
        self.config.node(name).unwrap().0
    }

    fn of(&mut self, name: &str) -> &mut Status {
        let index = self.index(name);
        self.statuses[index].as_mut().unwrap()
    }

    /// Returns the entry for `peer` in the status of `of`.
    fn peer(&mut self, of: &str, peer: &str) -> &mut PeerStatus {
        let mut peers = self.of(of).peers.iter_mut();
        peers.find(|p| p.name == peer).unwrap()
    }

    /// Switches a node off, and updates the other nodes' statuses.
    fn kill(&mut self, name: &str) {
        let index = self.index(name);
        self.statuses[index] = Err("nobody listens there".to_owned());
        for status in self.statuses.iter_mut().flatten() {
            for peer in status.peers.iter_mut().filter(|p| p.name == name) {
                peer.connection = Connection::Connecting;
                peer.replication = Replication::Off;
                peer.disk_state = DiskState::DUnknown;
            }
            if status.primary.as_deref() == Some(name) {
                status.primary = None;
            }
        }
    }

    /// Puts a node into a resync from the Primary.
    fn resync(&mut self, name: &str, membership: Membership) {
        let peer = self.peer("a", name);
        peer.replication = Replication::SyncSource;
        peer.disk_state = DiskState::Outdated;
        peer.membership = Some(membership);
        let status = self.of(name);
        status.membership = Some(membership);
        status.health = Health::Degraded;
        status.volumes[0].disk_state = DiskState::Outdated;
    }

    /// Sets a node's health, reason and findings.
    fn reports(&mut self, name: &str, health: Health, reason: &str, findings: Vec<Finding>) {
        let status = self.of(name);
        (status.health, status.health_reason) = (health, reason.into());
        let report = Report::merge(status.clone(), findings);
        *status = report.status.clone();
        self.reports.retain(|other| other.node != name);
        self.reports.push(report);
    }

    fn verdict(&self) -> Verdict {
        let nodes = self.config.nodes.iter().zip(&self.statuses);
        let answers: Vec<_> = nodes
            .map(|(node, status)| Answer {
                node: &node.name,
                said: status.as_ref().map_err(String::as_str),
            })
            .collect();
        verdict_of_reports(&self.config, &answers, &Vec::from_iter(&self.reports))
    }

    #[track_caller]
    fn is(&self, health: Health, may_fail: usize, text: &str) {
        let verdict = self.verdict();
        assert_eq!(verdict.text, text);
        assert_eq!((verdict.health, verdict.may_fail), (health, Some(may_fail)));
        assert_eq!(verdict.serves.as_deref(), Some("a"));
    }

    #[track_caller]
    fn nobody(&self, text: &str) {
        let verdict = self.verdict();
        assert_eq!(verdict.text, text);
        assert_eq!((verdict.health, verdict.may_fail), (Health::Down, None));
        assert_eq!(verdict.serves, None);
    }
}

fn status(name: &str, all: &[String]) -> Status {
    let role = |name: &str| match name {
        "a" => Role::Primary,
        "w" => Role::Witness,
        _ => Role::Secondary,
    };
    let disk = |name: &str| match name {
        "w" => DiskState::Diskless,
        _ => DiskState::UpToDate,
    };
    let volume = VolumeStatus {
        read_only: Some(false),
        id: 0,
        name: "db".into(),
        size: 64 << 20,
        disk_state: disk(name),
        nbd_clients: Some(0),
        uri: String::new(),
    };
    let peers = all.iter().filter(|peer| *peer != name);
    let peers = peers.map(|peer| PeerStatus {
        name: peer.clone(),
        role: role(peer),
        connection: Connection::Connected,
        replication: Replication::Established,
        disk_state: disk(peer),
        membership: Some(Membership::Member),
        fenced: Some(false),
        feature_level: None,
        durable_seq: None,
        applied_seq: None,
        behind_bytes: Some(0),
        sync_percent: Some(100.0),
        sync_left_bytes: None,
        sync_bytes_per_second: None,
        sync_seconds_left: None,
        connection_reason: None,
        encrypted: None,
    });
    Status {
        resource: "pbx".into(),
        node: name.into(),
        role: role(name),
        membership: Some(Membership::Member),
        fenced: Some(false),
        epoch: 3,
        primary: Some("a".into()),
        quorum: Some(true),
        suspended: Suspended::No,
        health: Health::Ok,
        health_reason: String::new(),
        notice: String::new(),
        seq: SeqStatus::default(),
        volumes: (name != "w").then_some(volume).into_iter().collect(),
        peers: peers.collect(),
        version: String::new(),
        feature_level: None,
        memory_locked: None,
        last_progress_ms: None,
        lease_left_ms: None,
        strange_stores: None,
        resync_lacks_room: None,
        certificate_ends: None,
        early: None,
        limits: Limits::default(),
        integrity: IntegrityStatus::default(),
        verify: VerifyStatus::default(),
    }
}

#[test]
fn of_three_data_nodes_one_may_fail() {
    let mut scene = Scene::new("abc");
    scene.is(Health::Ok, 1, "a serves; any one of the others may fail");
    scene.kill("c");
    let text = "a serves; if another node fails now, I/O stops: c is down";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn a_node_in_a_resync_adds_no_redundancy() {
    let mut scene = Scene::new("abc");
    scene.resync("c", Membership::Member);
    let text = "a serves; if b fails now, I/O stops: c is in a resync";
    scene.is(Health::Degraded, 0, text);
    scene.resync("c", Membership::Joining);
    scene.peer("a", "c").replication = Replication::Behind;
    let text = "a serves; if b fails now, I/O stops: c is still joining";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn two_data_nodes_and_a_witness_tolerate_any_one_failure() {
    let mut scene = Scene::new("abw");
    scene.is(Health::Ok, 1, "a serves; any one of the others may fail");
    let config = scene.config.clone();
    scene.config.policy.drop_after_ms = 0;
    let text = "a serves; if b fails, I/O stops: there is no majority without it";
    scene.is(Health::Ok, 0, text);
    scene.config = config;
    // b was dropped, has come back, and is being resynced.
    scene.resync("b", Membership::Dropped);
    let text = "a serves; no other node can take over now: b is in a resync";
    scene.is(Health::Degraded, 1, text);
    scene.kill("b");
    let text = "a serves; if another node fails now, I/O stops: b is down";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn two_data_nodes_alone_need_each_other() {
    let mut scene = Scene::new("ab");
    let text = "a serves; if b fails, I/O stops: there is no majority without it";
    scene.is(Health::Ok, 0, text);
    // An operator has confirmed that b is off.
    scene.kill("b");
    scene.peer("a", "b").membership = Some(Membership::Dropped);
    let text = "a serves; no other node can take over now: b is down";
    scene.is(Health::Degraded, 0, text);
    let mut back = Scene::new("ab");
    back.resync("b", Membership::Dropped);
    let text = "a serves; no other node can take over now: b is in a resync";
    back.is(Health::Degraded, 1, text);
}

#[test]
fn a_copy_on_a_hung_disk_does_not_count() {
    let hangs = |names: &str, node: &str| {
        let mut scene = Scene::new(names);
        let finding = Finding::new(Code::DiskHangs, Severity::Degraded, "/j hangs", "");
        let report = Report::merge(scene.of(node).clone(), vec![finding]);
        *scene.of(node) = report.status.clone();
        scene.reports.push(report);
        scene
    };
    let text = "a serves; if another node fails now, I/O stops: a is waiting for its disk; a reports: /j hangs";
    hangs("abc", "a").is(Health::Degraded, 0, text);
    let text =
        "a serves; if c fails now, I/O stops: b is waiting for its disk; b reports: /j hangs";
    hangs("abc", "b").is(Health::Degraded, 0, text);
    assert_eq!(hangs("abcde", "a").verdict().may_fail, Some(1));
    assert!(hangs("abw", "a").verdict().text.contains("writes wait"));
}

#[test]
fn a_node_that_left_the_config_file_without_drop_counts_as_down() {
    let mut scene = Scene::new("abc");
    let mut report = Report::from(scene.of("a").clone());
    report.unlisted_nodes.push(UnlistedNode {
        name: "d".into(),
        votes: true,
        holds_data: true,
    });
    scene.reports.push(report);
    let text = "a serves; if another node fails now, I/O stops: d is missing from the config file, but still counted";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn each_reason_is_named_once_with_its_nodes() {
    let mut scene = Scene::new("abc");
    for name in ["b", "c"] {
        scene.of(name).health = Health::Degraded;
        scene.of(name).health_reason = "worn".into();
    }
    let text = "a serves; any one of the others may fail; b and c report: worn";
    scene.is(Health::Degraded, 1, text);
}

#[test]
fn a_reason_that_repeats_the_cause_is_omitted_and_findings_are_kept() {
    let mut scene = Scene::new("abc");
    scene.kill("c");
    scene.reports("a", Health::Degraded, "c is away", Vec::new());
    let text = "a serves; if another node fails now, I/O stops: c is down";
    scene.is(Health::Degraded, 0, text);
    let findings = vec![
        Finding::new(Code::DiskFull, Severity::Degraded, "/d is full", "free it"),
        Finding::new(Code::NoRestart, Severity::Notice, "a typo", ""),
    ];
    scene.reports("a", Health::Degraded, "c is away", findings);
    let with_finding = format!("{text}; a reports: /d is full; free it");
    scene.is(Health::Degraded, 0, &with_finding);
    scene.of("a").version = "0.1.0".into();
    scene.reports("a", Health::Degraded, "/j fails", Vec::new());
    scene.is(Health::Degraded, 0, &format!("{text}; a reports: /j fails"));
}

#[test]
fn a_resync_is_named_once_unless_it_lacks_room() {
    let mut scene = Scene::new("abc");
    scene.resync("c", Membership::Member);
    scene.peer("c", "a").replication = Replication::SyncTarget;
    scene.reports("a", Health::Degraded, "c resyncs", Vec::new());
    scene.reports("c", Health::Degraded, "resyncing", Vec::new());
    let text = "a serves; if b fails now, I/O stops: c is in a resync";
    scene.is(Health::Degraded, 0, text);
    scene.of("c").resync_lacks_room = Some(true);
    scene.reports("c", Health::Degraded, "no room", Vec::new());
    scene.is(Health::Degraded, 0, &format!("{text}; c reports: no room"));
}

#[test]
fn a_lost_quorum_is_named_once_and_bad_data_is_added() {
    let mut scene = Scene::new("abc");
    scene.kill("a");
    scene.kill("b");
    scene.of("c").quorum = Some(false);
    scene.reports("c", Health::Down, "no majority", Vec::new());
    let text = "nobody serves: no node has quorum: a and b are down; start repld there";
    scene.nobody(text);
    scene.of("c").volumes[0].disk_state = DiskState::Outdated;
    scene.reports("c", Health::Down, "damaged journal", Vec::new());
    scene.nobody(&format!("{text}; c reports: damaged journal"));
}

#[test]
fn promote_is_not_advised_where_no_node_has_the_data() {
    let mut scene = Scene::new("abw");
    scene.kill("a");
    scene.of("b").volumes[0].disk_state = DiskState::Outdated;
    assert!(!scene.verdict().text.contains("replctl promote"));
}

#[test]
fn of_five_data_nodes_two_may_fail() {
    let mut scene = Scene::new("abcde");
    scene.is(Health::Ok, 2, "a serves; any 2 of the others may fail");
    scene.kill("e");
    scene.is(
        Health::Degraded,
        1,
        "a serves; any one of the others may fail, although e is down",
    );
    scene.kill("d");
    let text = "a serves; if another node fails now, I/O stops: d and e are down";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn a_node_that_an_operator_took_out_is_named_with_the_way_back() {
    let mut scene = Scene::new("abc");
    let peer = scene.peer("a", "c");
    peer.membership = Some(Membership::Out);
    peer.replication = Replication::Off;
    peer.disk_state = DiskState::Outdated;
    scene.reports("a", Health::Degraded, "run replctl return c", Vec::new());
    let text = "a serves; if b fails now, I/O stops: c is out of the quorum; a reports: run replctl return c";
    scene.is(Health::Degraded, 0, text);
}

#[test]
fn without_a_primary_the_verdict_is_down_with_the_reason() {
    let mut scene = Scene::new("abc");
    scene.kill("a");
    scene.nobody(
        "nobody serves: no node is Primary; run replctl promote on the node that should serve",
    );
    scene.kill("b");
    scene.of("c").quorum = Some(false);
    scene.nobody("nobody serves: no node has quorum: a and b are down; start repld there");
    scene.of("c").epoch = 0;
    scene.nobody(
        "nobody serves: the first promotion needs all nodes: a and b are down; start repld there",
    );
    scene.kill("c");
    scene.nobody("nobody serves: no node answers; start repld on each host");
}

#[test]
fn a_primary_without_a_majority_does_not_serve() {
    let mut scene = Scene::new("abc");
    scene.kill("b");
    scene.kill("c");
    let status = scene.of("a");
    status.quorum = Some(false);
    status.suspended = Suspended::Quorum;
    status.health = Health::Down;
    status.health_reason = "a majority can not be reached".into();
    scene.nobody("nobody serves: a is Primary, but cannot serve: a majority can not be reached");
}

#[test]
fn of_two_primaries_the_newer_epoch_counts() {
    let mut scene = Scene::new("abc");
    // b was frozen as Primary, and has not noticed its successor yet.
    let old = scene.of("b");
    (old.role, old.epoch) = (Role::Primary, 2);
    old.primary = Some("b".into());
    scene.is(Health::Ok, 1, "a serves; any one of the others may fail");
    // After a forced promotion, the two are StandAlone.
    scene.peer("b", "a").connection = Connection::StandAlone;
    let verdict = scene.verdict();
    assert_eq!(verdict.health, Health::Degraded);
    assert!(
        verdict
            .text
            .contains("a and b both serve, with different data"),
        "{}",
        verdict.text
    );
}

#[test]
fn an_unreachable_primary_serves_if_the_others_are_connected_to_it() {
    let mut scene = Scene::new("abc");
    scene.statuses[0] = Err("no answer within 2 s".into());
    let from_here = "a cannot be reached from this host: no answer within 2 s";
    let text = format!("a serves; any one of the others may fail; {from_here}");
    scene.is(Health::Degraded, 1, &text);
    // b is down as well, also as seen from c.
    scene.kill("b");
    let text = format!("a serves; if another node fails now, I/O stops: b is down; {from_here}");
    scene.is(Health::Degraded, 0, &text);
}

#[test]
fn fenced_nodes_and_held_writes_are_named() {
    let mut scene = Scene::new("abc");
    for name in ["b", "c"] {
        scene.peer("a", name).fenced = Some(true);
    }
    let text = "a serves; no other node can take over now: b and c are fenced";
    scene.is(Health::Ok, 1, text);
    let mut scene = Scene::new("abc");
    let status = scene.of("a");
    status.suspended = Suspended::User;
    status.health = Health::Degraded;
    let text = "a serves, with writes held until replctl resume-io; any one of the others may fail";
    scene.is(Health::Degraded, 1, text);
}

#[test]
fn network_faults_that_the_primary_cannot_see_degrade_the_verdict() {
    let mut scene = Scene::new("abc");
    scene.peer("b", "c").connection = Connection::Connecting;
    assert_eq!(
        scene.verdict().health,
        Health::Ok,
        "c may just have connected"
    );
    scene.peer("c", "b").connection = Connection::Connecting;
    assert_eq!(scene.verdict().health, Health::Degraded);
    assert!(scene.verdict().text.contains("b and c"));

    let mut scene = Scene::new("abc");
    scene.statuses[2] = Err("no answer within 2 s".into());
    assert_eq!(scene.verdict().health, Health::Degraded);
    let older = crate::admin::client::ClientError::Older { node: "c".into() };
    scene.statuses[2] = Err(older.to_string());
    assert_eq!(scene.verdict().health, Health::Ok, "an upgrade is no fault");
}

impl Scene {
    fn stopping(&self, name: &str) -> Stopping {
        let nodes = self.config.nodes.iter().zip(&self.statuses);
        let answers = nodes.map(|(node, status)| Answer {
            node: &node.name,
            said: status.as_ref().map_err(String::as_str),
        });
        stopping(&self.config, &Vec::from_iter(answers), &[], name)
    }
}

#[test]
fn a_host_may_stop_only_while_the_others_can_serve_without_it() {
    use Stopping::*;
    for names in ["abc", "abw"] {
        let third = &names[2..];
        let mut scene = Scene::new(names);
        for node in ["a", "b", third] {
            assert!(matches!(scene.stopping(node), Safe(_)), "{node} of {names}");
        }
        scene.resync("b", Membership::Member);
        let text = "no other node can take over from a: b is in a resync";
        assert_eq!(scene.stopping("a"), NotYet(text.into()));
        assert!(matches!(scene.stopping("b"), Degrades(_)));
        scene.kill("b");
        let text = format!("I/O on a stops without {third}: b is down");
        assert_eq!(scene.stopping(third), NotYet(text));
        assert!(matches!(scene.stopping("a"), NotYet(_)));
        assert!(matches!(scene.stopping("b"), Safe(_)));
    }
    assert!(matches!(Scene::new("ab").stopping("b"), Never(_)));
}

#[test]
fn without_a_primary_the_stop_of_the_last_data_node_gets_a_warning() {
    let mut scene = Scene::new("abw");
    scene.kill("a");
    assert!(matches!(scene.stopping("b"), Stopping::Degrades(_)));
    assert!(matches!(scene.stopping("w"), Stopping::Safe(_)));
    let mut scene = Scene::new("abc");
    scene.kill("a");
    assert!(matches!(scene.stopping("b"), Stopping::Safe(_)));
}
