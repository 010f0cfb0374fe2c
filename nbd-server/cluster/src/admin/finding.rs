//! Findings: faults that a part of the product reports about a node, in addition to the state of
//! the replication.
//!
//! `repld` merges its findings into `health`, `health_reason` and `notice`, so a program that reads
//! only those shows them too. A [`Status`] also carries them as a list.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::line::bounded_line;
use super::remount::Remount;
use super::verdict::texts::Notice;
use super::{Advice, Code, Health, Status};
use crate::manager::admin::offer::Drills;
use crate::manager::admin::placement::{Reach, Route};
use crate::manager::admin::service::{Phase, ServiceView};

/// The most findings in a report. With the limits below, a report always fits into one line.
const FINDINGS_MAX: usize = 12;
/// The longest code, in bytes.
const CODE_BYTES_MAX: usize = 32;
/// The most JSON that the advice of all findings of a report takes, in bytes.
const ADVICE_BYTES_MAX: usize = 8 << 10;

/// How a finding affects the node's `health`. No severity stops, moves or blocks a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The health is unchanged, and the finding appears in `notice`.
    Notice,
    /// The node is `down`. On the Primary, `status --all` then says that nobody serves.
    Down,
    /// The node is `degraded` at best. A severity from a later version is read as this one.
    #[serde(other)]
    Degraded,
}

impl Severity {
    /// The best health of a node that has such a finding.
    #[must_use]
    pub const fn health(self) -> Health {
        match self {
            Self::Notice => Health::Ok,
            Self::Degraded => Health::Degraded,
            Self::Down => Health::Down,
        }
    }

    /// The word in JSON and in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Degraded | Self::Down => self.health().as_str(),
        }
    }
}

/// One fault of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The name of a [`Code`]. It is a string because a later version may send other names.
    pub code: String,
    /// How it affects the health.
    pub severity: Severity,
    /// The cause and the host. It contains no running counter, because each change is an event.
    pub text: String,
    /// What to type, and on which host.
    pub remedy: String,
    /// The remedy as steps. Empty from a version that has only the text.
    #[serde(default)]
    pub advice: Vec<Advice>,
    /// Whether the node can take over the service, or vote, despite this fault. Without the mark
    /// the verdict does not count on the node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spares_service: bool,
    /// For a dead mount, the parts from which the verdict makes its own steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remount: Option<Box<Remount>>,
}

impl Finding {
    /// A finding. Each text becomes one line, and is cut if it is too long.
    #[must_use]
    pub fn new(
        code: Code,
        severity: Severity,
        text: impl AsRef<str>,
        remedy: impl AsRef<str>,
    ) -> Self {
        Self {
            code: code.name().to_owned(),
            severity,
            text: bounded_line(text.as_ref()),
            remedy: bounded_line(remedy.as_ref()),
            advice: Vec::new(),
            spares_service: false,
            remount: None,
        }
    }

    /// Adds steps, in the order in which to run them. Screens show them in place of `remedy`, which
    /// remains for logs and for scripts.
    #[must_use]
    pub fn with_advice(mut self, advice: impl IntoIterator<Item = Advice>) -> Self {
        self.advice.extend(advice);
        self
    }

    /// Adds the remedy as a step on `host` that no command does.
    pub(crate) fn by_hand(self, host: &str) -> Self {
        let step = Advice::manual(host, &self.remedy);
        self.with_advice([step])
    }

    /// Marks a fault despite which the node can take over the service, or vote.
    pub fn sparing(mut self) -> Self {
        self.spares_service = true;
        self
    }

    /// Applies the limits of [`Finding::new`] to a finding that came over a socket.
    pub fn bounded(&self) -> Self {
        let allowed = |c: &char| c.is_ascii_alphanumeric() || *c == '-';
        let code = self.code.chars().filter(allowed).take(CODE_BYTES_MAX);
        Self {
            code: code.collect(),
            severity: self.severity,
            text: bounded_line(&self.text),
            remedy: bounded_line(&self.remedy),
            advice: self.advice.iter().map(Advice::bounded).collect(),
            spares_service: self.spares_service,
            // Its lines get their limits when they become steps.
            remount: self.remount.clone(),
        }
    }

    /// Returns the code, or `None` if it comes from a later version.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        Code::named(&self.code)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.remedy.as_str() {
            "" => f.write_str(&self.text),
            remedy => write!(f, "{}; {remedy}", self.text),
        }
    }
}

/// A node that counts towards the majority, but is missing from the reporting node's config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnlistedNode {
    /// Its name.
    pub name: String,
    /// Whether it has a vote.
    pub votes: bool,
    /// Whether its copy counts for commits.
    pub holds_data: bool,
}

impl Status {
    /// Merges findings into a status that does not include them yet.
    #[must_use]
    pub fn merge(mut status: Status, mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| std::cmp::Reverse(rank(finding.severity.health())));
        findings.truncate(FINDINGS_MAX);
        limit_advice(&mut findings);
        let mut reasons = Vec::new();
        let own = std::mem::take(&mut status.notice);
        // A move from DRBD has its own steps, because DRBD may serve on another host.
        let is_moving = findings.iter().any(|f| f.code() == Some(Code::DrbdMove));
        let mut notices = match is_moving {
            true => Vec::from_iter(Notice::others_in(&own).map(str::to_owned)),
            false => vec![own],
        };
        for finding in &findings {
            match finding.severity.health() {
                Health::Ok => notices.push(finding.to_string()),
                health => reasons.push((health, finding.to_string())),
            }
        }
        reasons.push((status.health, std::mem::take(&mut status.health_reason)));
        reasons.sort_by_key(|(health, _)| std::cmp::Reverse(rank(*health)));
        status.health = reasons[0].0;
        status.health_reason = join(reasons.into_iter().map(|(_, reason)| reason));
        status.notice = join(notices.into_iter());
        Self { findings, ..status }
    }
}

/// Removes the advice that does not fit into a report. Such a finding still has its `remedy`.
fn limit_advice(findings: &mut [Finding]) {
    let mut left_bytes = ADVICE_BYTES_MAX;
    for finding in findings.iter_mut().filter(|f| !f.advice.is_empty()) {
        let json = serde_json::to_vec(&(&finding.advice, &finding.remount));
        let bytes = json.map_or(usize::MAX, |json| json.len());
        match left_bytes.checked_sub(bytes) {
            Some(left) => left_bytes = left,
            None => (finding.advice, finding.remount) = (Vec::new(), None),
        }
    }
}

/// Higher is worse.
fn rank(health: Health) -> u8 {
    match health {
        Health::Ok => 0,
        Health::Degraded => 1,
        Health::Down => 2,
    }
}

fn join(texts: impl Iterator<Item = String>) -> String {
    let texts: Vec<_> = texts.filter(|text| !text.is_empty()).collect();
    texts.join("; ")
}

/// The key `service` of `status --json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceState {
    /// Whether the cluster is in maintenance.
    pub maintenance: bool,
    /// Whether an operator has stopped the service.
    pub stopped: bool,
    /// Always `false`. Scripts may read the key.
    pub ignores_orders: bool,
    /// The state of the service on this host; null if `auto-failover` does not run.
    pub phase: Option<Phase>,
    /// Whether the service of `[service]` belongs on this host, but does not answer.
    pub down: bool,
    /// The calls on this host; null unless the service runs here and has counted them.
    pub calls: Option<u32>,
    /// Whether the server has stored its calls for a failover; null unless FreeSWITCH runs here.
    pub recovers_calls: Option<bool>,
    /// How many of the present calls would return after a failover; null unless they are stored.
    pub returning_calls: Option<crate::manager::admin::service::CallShare>,
    /// Whether the gateway has stopped answering this host.
    pub gateway_lost: bool,
    /// The networks beside that of the phones that this host does not reach.
    pub lost_networks: Vec<String>,
    /// The Unix time at which `[service]` last worked on this host, to a minute; null if unknown.
    pub last_served_at: Option<u64>,
    /// The results of the last drills; null if this host's `auto-failover` has no such record.
    pub drills: Option<Drills>,
}

impl From<&ServiceView> for ServiceState {
    fn from(view: &ServiceView) -> Self {
        let (orders, report) = (view.orders.unwrap_or_default(), view.report.as_ref());
        Self {
            maintenance: orders.maintenance.is_on,
            stopped: orders.stopped.is_on,
            ignores_orders: false,
            calls: report.and_then(|report| report.calls.clone()?.result.ok()),
            recovers_calls: report.and_then(|report| report.recovers_calls),
            returning_calls: report.and_then(|report| report.returning_calls),
            phase: report.map(|report| report.phase),
            down: report.is_some_and(|r| {
                r.trouble.is_some()
                    || r.retry_pause_s.is_some()
                    || r.route() == Some(Route::Elsewhere)
            }),
            gateway_lost: report.is_some_and(|report| report.fitness.gateway == Reach::Lost),
            lost_networks: report
                .iter()
                .flat_map(|report| &report.networks)
                .filter(|(_, attachment)| attachment.is_lost())
                .map(|(name, _)| name.clone())
                .collect(),
            last_served_at: None,
            drills: report.and_then(|report| Some(report.offer.as_ref()?.drills)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::line::TEXT_BYTES_MAX;
    use crate::admin::protocol;
    use crate::admin::to_line;
    use crate::fixtures::example;

    fn finding(severity: Severity, text: &str) -> Finding {
        Finding::new(Code::DiskFull, severity, text, "type this").with_advice([Advice::run(
            "a",
            "free space",
            "type this",
        )])
    }

    #[test]
    fn a_move_from_drbd_replaces_the_advice_to_promote() {
        let mut status = example();
        status.notice = "nobody serves: no node is Primary; run replctl promote on the node that \
                         is to serve; expires"
            .into();
        let worn = finding(Severity::Degraded, "worn");
        assert_eq!(
            Status::merge(status.clone(), vec![worn]).notice,
            status.notice
        );
        let moving = Finding::new(Code::DrbdMove, Severity::Degraded, "switched", "look first");
        assert_eq!(Status::merge(status, vec![moving]).notice, "expires");
    }

    #[test]
    fn the_worst_cause_sets_the_health_and_comes_first() {
        let report = Status::merge(example(), vec![finding(Severity::Notice, "soon")]);
        assert_eq!((report.health, &*report.health_reason), (Health::Ok, ""));
        assert_eq!(report.notice, "soon; type this");

        let mut status = example();
        (status.health, status.health_reason) = (Health::Degraded, "b is behind".into());
        let findings = vec![
            finding(Severity::Degraded, "worn"),
            finding(Severity::Down, "dead"),
        ];
        let report = Status::merge(status, findings);
        assert_eq!(report.health, Health::Down);
        let reason = "dead; type this; worn; type this; b is behind";
        assert_eq!(report.health_reason, reason);
    }

    #[test]
    fn an_unknown_severity_counts_as_degraded() {
        let later: Severity = serde_json::from_str("\"grave\"").unwrap();
        assert_eq!(later, Severity::Degraded);
    }

    #[test]
    fn any_number_of_long_findings_fits_into_a_line() {
        let long = "\"".repeat(100_000);
        let received = Finding {
            code: "x".repeat(100_000),
            severity: Severity::Down,
            text: long.clone(),
            remedy: long.clone(),
            advice: vec![Advice::manual("a", &long).losing(&long)],
            spares_service: false,
            remount: None,
        };
        let own = Finding::new(Code::DiskFull, Severity::Down, &long, &long);
        let findings = [received.bounded(), own]
            .into_iter()
            .cycle()
            .take(100)
            .collect();
        let report = Status::merge(example(), findings);
        assert!(to_line(&protocol::Response::Status(report.into())).is_some());
    }

    #[test]
    fn a_full_report_drops_the_mildest_findings_and_keeps_a_worse_state() {
        let mut findings = vec![finding(Severity::Notice, "soon"); FINDINGS_MAX];
        findings.push(finding(Severity::Degraded, "worn"));
        let mut status = example();
        (status.health, status.health_reason) = (Health::Down, "alone; connect it".into());
        status.notice = "own".into();
        let report = Status::merge(status, findings);
        assert_eq!(
            (report.findings.len(), report.health),
            (FINDINGS_MAX, Health::Down)
        );
        assert_eq!(report.health_reason, "alone; connect it; worn; type this");
        assert_eq!(
            [report.state_reason(), report.state_headline()],
            ["alone; connect it", "alone"]
        );
        assert!(report.notice.starts_with("own; soon"));
    }

    #[test]
    fn a_text_is_cut_only_beyond_the_limit_and_between_characters() {
        let fits = "\u{e4}".repeat(TEXT_BYTES_MAX / 2);
        assert_eq!(bounded_line(&fits), fits);
        assert_eq!(bounded_line(&(fits + "x")), "\u{e4}".repeat(254) + "...");
    }

    #[test]
    fn every_part_of_a_received_finding_is_one_printable_line() {
        let with = |code: &str, text: &str, command: Option<&str>| {
            let mut step = Advice::manual("", "");
            (step.host, step.text, step.loses) = (text.into(), text.into(), Some(text.into()));
            step.command = command.map(str::to_owned);
            Finding {
                code: code.into(),
                text: text.into(),
                remedy: text.into(),
                advice: vec![step],
                ..finding(Severity::Down, "")
            }
        };
        assert_eq!(
            with("a-1\" ", "a\nb", Some("a\nb")).bounded(),
            with("a-1", "a b", None)
        );
    }

    #[test]
    fn all_findings_share_the_room_for_advice_and_a_short_one_still_fits_after_a_long_one() {
        let mut findings = [9, 9, 1].map(|steps| {
            let step = Advice::manual("a", "x".repeat(500));
            finding(Severity::Down, "").with_advice(vec![step; steps])
        });
        limit_advice(&mut findings);
        assert_eq!(findings.map(|finding| finding.advice.len()), [10, 0, 2]);
    }
}
