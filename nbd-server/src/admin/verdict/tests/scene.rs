//! A cluster of made-up reports.

use super::*;
use crate::admin::{IntegrityStatus, Limits, SeqStatus, VerifyStatus, VolumeStatus};
use crate::config::DEFAULT_FILE;

/// The replies of a cluster. At first all nodes answer and `a` is Primary. A witness that runs
/// `repld` is named `w`, and one that runs `repl-witness` is named `x`.
pub(crate) struct Scene {
    pub(crate) config: Config,
    replies: Vec<Result<Report, Silence>>,
}

impl Scene {
    pub(crate) fn new(names: &str) -> Self {
        Self::with(names, "")
    }

    pub(super) fn with_failover(names: &str) -> Self {
        Self::with(names, "[failover]\nunit = \"pbx.target\"\n")
    }

    pub(crate) fn with(names: &str, more: &str) -> Self {
        let mut text = String::from(
            "resource = \"pbx\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"64MiB\" }]\n",
        );
        for (port, name) in (7000..).zip(names.chars()) {
            let dirs = "data_dir = \"/d/%n\"\nrun_dir = \"/r/%n\"";
            let rest = match name {
                'w' => format!("role = \"witness\"\n{dirs}"),
                'x' => "role = \"witness\"\ndaemon = \"repl-witness\"".to_owned(),
                _ => dirs.to_owned(),
            };
            text +=
                &format!("[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\n{rest}\n");
        }
        let config = Config::parse(DEFAULT_FILE.as_ref(), &(text + more)).unwrap();
        let names: Vec<_> = config.nodes.iter().map(|n| n.name.clone()).collect();
        let report = |name: &String| Report {
            diagnosis: Some(Diagnosis::default()),
            ..Report::from(status(name, &names))
        };
        let replies = names.iter().map(|name| Ok(report(name))).collect();
        Self { config, replies }
    }

    pub(crate) fn report(&mut self, name: &str) -> &mut Report {
        let index = self.config.node(name).unwrap().0;
        self.replies[index].as_mut().unwrap()
    }

    pub(crate) fn of(&mut self, name: &str) -> &mut Status {
        &mut self.report(name).status
    }

    pub(super) fn diagnosis(&mut self, name: &str) -> &mut Diagnosis {
        self.report(name).diagnosis.as_mut().unwrap()
    }

    /// Returns the entry for `peer` in the status of `of`.
    pub(super) fn peer(&mut self, of: &str, peer: &str) -> &mut PeerStatus {
        let mut peers = self.of(of).peers.iter_mut();
        peers.find(|p| p.name == peer).unwrap()
    }

    /// Makes a node's query fail, and leaves its connections alone.
    pub(super) fn silence(&mut self, name: &str, kind: SilenceKind) {
        let why = "no answer".to_owned();
        self.replies[self.config.node(name).unwrap().0] = Err(Silence::new(kind, why));
    }

    /// Makes the query of a node fail on the host of `asker`.
    pub(super) fn hide(&mut self, name: &str, asker: &str) {
        let silence = Silence {
            asked_by: Some(asker.to_owned()),
            ..String::from("no answer").into()
        };
        self.replies[self.config.node(name).unwrap().0] = Err(silence);
    }

    /// Gives a node another secret than `asker` has.
    pub(super) fn refuse(&mut self, name: &str, asker: &str) {
        self.kill(name);
        self.replies[self.config.node(name).unwrap().0] = Err(Silence {
            has_other_secret: true,
            asked_by: Some(asker.to_owned()),
            ..Silence::new(SilenceKind::Refused, format!("{name} has another secret"))
        });
    }

    /// Ends the connection between two nodes.
    pub(crate) fn cut(&mut self, one: &str, other: &str) {
        for report in self.replies.iter_mut().flatten() {
            let status = &mut report.status;
            let Some(lost) = [(one, other), (other, one)]
                .into_iter()
                .find(|(of, _)| status.node == *of)
            else {
                continue;
            };
            let peer = status.peers.iter_mut().find(|p| p.name == lost.1).unwrap();
            (peer.connection, peer.replication) = (Connection::Connecting, Replication::Off);
            peer.disk_state = DiskState::DUnknown;
            status.primary.take_if(|primary| primary == lost.1);
        }
    }

    /// Ends a node's program.
    pub(crate) fn kill(&mut self, name: &str) {
        self.silence(name, SilenceKind::NotListening);
        for other in self.config.nodes.clone() {
            self.cut(name, &other.name);
        }
    }

    /// Puts a node into a resync from the Primary.
    pub(super) fn resync(&mut self, name: &str, membership: Membership) {
        let peer = self.peer("a", name);
        peer.replication = Replication::SyncSource;
        peer.disk_state = DiskState::Outdated;
        peer.membership = Some(membership);
        let status = self.of(name);
        status.membership = Some(membership);
        status.volumes[0].disk_state = DiskState::Outdated;
        self.ails(name, Health::Degraded, Ailment::Behind, "behind");
    }

    /// Takes a node out of the membership, for the reason that the Primary reports.
    pub(super) fn exclude(&mut self, name: &str, why: Ailment) {
        let peer = self.peer("a", name);
        peer.membership = Some(Membership::Out);
        if why == Ailment::OtherHistory {
            peer.connection = Connection::StandAlone;
            self.peer(name, "a").connection = Connection::StandAlone;
            self.of(name).primary = None;
        }
        self.diagnosis("a").set_outsider(name, why);
    }

    pub(super) fn ails(&mut self, name: &str, health: Health, ailment: Ailment, reason: &str) {
        let status = self.of(name);
        (status.health, status.health_reason) = (health, reason.into());
        status.quorum = Some(ailment != Ailment::NoMajority);
        self.diagnosis(name).set_ailment(ailment);
    }

    pub(super) fn finds(&mut self, name: &str, finding: Finding) {
        let report = self.report(name);
        *report = Report {
            diagnosis: report.diagnosis.clone(),
            ..Report::merge(report.status.clone(), vec![finding])
        };
    }

    pub(crate) fn verdict(&self) -> Judgement {
        let replies = self.replies.iter().map(|reply| Some(reply.as_ref()));
        let verdict = Judgement::new(&self.config, &Vec::from_iter(replies));
        let has_step = verdict.causes.iter().any(|cause| !cause.advice.is_empty());
        assert!(verdict.health == Health::Ok || has_step, "{verdict:#?}");
        verdict
    }

    /// Every command that the verdict advises, as `HOST# COMMAND`, with `!` before a risky one.
    pub(super) fn commands(&self) -> Vec<String> {
        let steps = self.verdict().causes.into_iter().flat_map(|c| c.advice);
        let line = |step: Advice| {
            let mark = if step.loses.is_some() { "!" } else { "" };
            Some(format!("{mark}{}# {}", step.host, step.command?))
        };
        steps.filter_map(line).collect()
    }

    pub(super) fn codes(&self) -> Vec<String> {
        self.verdict().causes.into_iter().map(|c| c.code).collect()
    }

    #[track_caller]
    pub(super) fn is(&self, health: Health, may_fail: usize, summary: &str) {
        let verdict = self.verdict();
        assert_eq!(verdict.summary, summary);
        assert_eq!((verdict.health, verdict.may_fail), (health, Some(may_fail)));
        assert_eq!(verdict.serves.as_deref(), Some("a"));
    }

    #[track_caller]
    pub(super) fn nobody(&self, summary: &str) {
        let verdict = self.verdict();
        assert_eq!(verdict.summary, summary);
        assert_eq!((verdict.health, verdict.may_fail), (Health::Down, None));
        assert_eq!(verdict.serves, None);
    }
}

fn status(name: &str, all: &[String]) -> Status {
    let role = |name: &str| match name {
        "a" => Role::Primary,
        "w" | "x" => Role::Witness,
        _ => Role::Secondary,
    };
    let disk = |name: &str| match name {
        "w" | "x" => DiskState::Diskless,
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
        volumes: (role(name) != Role::Witness)
            .then_some(volume)
            .into_iter()
            .collect(),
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
