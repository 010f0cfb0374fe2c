//! The faults and the checks that only the tests of the verdict need.

use super::*;

impl Scene {
    pub(super) fn with_failover(names: &str) -> Self {
        Self::with(names, "[failover]\nunit = \"pbx.target\"\n")
    }

    pub(super) fn diagnosis(&mut self, name: &str) -> &mut Diagnosis {
        self.report(name).diagnosis.as_mut().unwrap()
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

    /// Puts a node into a resync from the Primary.
    pub(super) fn resync(&mut self, name: &str, membership: Membership) {
        let peer = self.peer("a", name);
        peer.replication = Replication::SyncSource;
        peer.disk_state = DiskState::Outdated;
        peer.membership = Some(membership);
        let status = self.report(name);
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
            self.report(name).primary = None;
        }
        self.diagnosis("a").set_outsider(name, why);
    }

    pub(super) fn ails(&mut self, name: &str, health: Health, ailment: Ailment, reason: &str) {
        let status = self.report(name);
        (status.health, status.health_reason) = (health, reason.into());
        status.quorum = Some(ailment != Ailment::NoMajority);
        self.diagnosis(name).set_ailment(ailment);
    }

    pub(super) fn finds(&mut self, name: &str, finding: Problem) {
        let report = self.report(name);
        *report = Status::merge(report.clone(), vec![finding]);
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
        self.verdict()
            .causes
            .into_iter()
            .map(|c| c.code_name().to_owned())
            .collect()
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
