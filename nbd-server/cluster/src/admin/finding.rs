//! The JSON of a [`Problem`], and the merge of a node's problems into its status.
//!
//! `repld` merges them into `health`, `health_reason` and `notice`, so a program that reads only
//! those shows them too. A [`Status`] also has them as the list `findings`.

use serde::{Deserialize, Serialize};

use super::diagnosis::OwnTexts;
use super::line::TEXT_BYTES_MAX;
use super::remount::Remount;
use super::{Advice, Code, Health, Problem, Severity, Status};
use crate::manager::admin::offer::Drills;
use crate::manager::admin::placement::{Reach, Route};
use crate::manager::admin::service::{Phase, ServiceView};

/// The most findings in a report. With the limits below, a report always fits into one line.
const FINDINGS_MAX: usize = 12;
/// The longest code, in bytes.
const CODE_BYTES_MAX: usize = 32;
/// The most JSON that the advice of all findings of a report takes, in bytes.
const ADVICE_BYTES_MAX: usize = 8 << 10;
/// The remedy if no step fits, or if each can lose data.
const SEE_STATUS: &str = "see replctl status --all --verbose";
/// The notice of a node that could be promoted. 0.7.0 searches for these words.
pub(super) const NO_PRIMARY: &str =
    "nobody serves: no node is Primary; run replctl promote on the node that is to serve";

/// A problem as `docs/reference/contract.md` describes it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Finding {
    code: String,
    severity: Severity,
    node: Option<String>,
    text: String,
    remedy: String,
    advice: Vec<Advice>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    spares_service: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    remount: Option<Box<Remount>>,
    /// The audit of 0.7.0 sends the remedy's command apart.
    #[serde(skip_serializing)]
    command: Option<String>,
}

impl From<Problem> for Finding {
    fn from(mut problem: Problem) -> Self {
        let remedy = short_remedy(&problem);
        // The remedy has the steps for a host that the problem does not name.
        problem.advice.retain(|step| !step.host.is_empty());
        Self {
            code: problem.code_name().to_owned(),
            severity: problem.severity,
            node: problem.node,
            text: problem.text,
            remedy,
            advice: problem.advice,
            spares_service: problem.spares_service,
            remount: problem.remount,
            command: None,
        }
    }
}

impl From<Finding> for Problem {
    fn from(finding: Finding) -> Self {
        let known = Code::named(&finding.code);
        let allowed = |c: &char| c.is_ascii_alphanumeric() || *c == '-';
        let name = finding.code.chars().filter(allowed).take(CODE_BYTES_MAX);
        let problem = Self {
            later_code: known.is_none().then(|| name.collect()),
            node: finding.node,
            spares_service: finding.spares_service,
            remount: finding.remount,
            ..Self::new(
                known.unwrap_or(Code::NodeFault),
                finding.severity,
                finding.text,
            )
        };
        match finding.command {
            Some(command) => problem.run(&finding.remedy, command),
            None if finding.advice.is_empty() => problem.fix(finding.remedy),
            None => problem.with(finding.advice),
        }
    }
}

/// Returns as many whole steps as fit into a text, because a part of a command may do harm.
fn short_remedy(problem: &Problem) -> String {
    let mut bytes = 0;
    let fitting = problem.clauses(true).take_while(|clause| {
        bytes += clause.len() + 2;
        bytes <= TEXT_BYTES_MAX + 2
    });
    match join(fitting) {
        none if none.is_empty() && !problem.advice.is_empty() => SEE_STATUS.to_owned(),
        remedy => remedy,
    }
}

/// Returns a finding's part of `health_reason` or `notice`. 0.7.0 cuts it out again.
fn sentence(problem: &Problem) -> String {
    join([problem.text.clone(), short_remedy(problem)].into_iter())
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
    pub fn merge(mut status: Status, findings: Vec<Problem>) -> Self {
        let mut findings = Vec::from_iter(findings.iter().map(Problem::bounded));
        findings.sort_by_key(|finding| std::cmp::Reverse(rank(finding.severity.health())));
        findings.truncate(FINDINGS_MAX);
        findings
            .iter_mut()
            .for_each(|it| it.node = Some(status.node.clone()));
        limit_advice(&mut findings);
        let (mut reasons, mut notices) = (Vec::new(), Vec::new());
        if let Some(diagnosis) = &mut status.diagnosis {
            // A move from DRBD has its own steps, because DRBD may serve on another host.
            diagnosis.lacks_primary &= !findings.iter().any(|f| f.is(Code::DrbdMove));
            notices.extend(diagnosis.lacks_primary.then(|| NO_PRIMARY.to_owned()));
            if diagnosis.lacks_primary || !findings.is_empty() {
                let (reason, notice) = (status.health_reason.clone(), status.notice.clone());
                diagnosis.own.get_or_insert(OwnTexts { reason, notice });
            }
        }
        notices.push(std::mem::take(&mut status.notice));
        for finding in &findings {
            match finding.severity.health() {
                Health::Ok => notices.push(sentence(finding)),
                health => reasons.push((health, sentence(finding))),
            }
        }
        reasons.push((status.health, std::mem::take(&mut status.health_reason)));
        reasons.sort_by_key(|(health, _)| std::cmp::Reverse(rank(*health)));
        status.health = reasons[0].0;
        status.health_reason = join(reasons.into_iter().map(|(_, reason)| reason));
        status.notice = join(notices.into_iter());
        Self { findings, ..status }
    }

    /// Returns the texts from before the merge. 0.7.0 sends only the merged ones.
    pub(super) fn own_texts(&self) -> (&str, &str) {
        let diagnosis = self.diagnosis.as_ref();
        let has_ailment = diagnosis.is_some_and(|it| it.ailment().is_some());
        match diagnosis.and_then(|it| it.own.as_ref()) {
            Some(own) => (&own.reason, &own.notice),
            None if self.findings.is_empty() && self.primary.is_some() => {
                (&self.health_reason, &self.notice)
            }
            None if self.findings.is_empty() || has_ailment => (&self.health_reason, ""),
            None => ("", ""),
        }
    }

    /// The health reason without the findings: the part that describes the replication.
    #[must_use]
    pub fn state_reason(&self) -> String {
        self.own_texts().0.to_owned()
    }

    /// [`Status::state_reason`] without the remedy, which follows a semicolon.
    pub(super) fn state_headline(&self) -> String {
        self.own_texts().0.split("; ").take(1).collect()
    }
}

/// Shortens the advice that does not fit into a report.
fn limit_advice(findings: &mut [Problem]) {
    let mut left_bytes = ADVICE_BYTES_MAX;
    for finding in findings {
        let json = serde_json::to_vec(&(&finding.advice, &finding.remount));
        let bytes = json.map_or(usize::MAX, |json| json.len());
        match left_bytes.checked_sub(bytes) {
            Some(left) => left_bytes = left,
            None => {
                let remedy = Advice::manual("", short_remedy(finding));
                (finding.advice, finding.remount) = (vec![remedy], None);
            }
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
    use crate::admin::line::bounded_line;
    use crate::admin::protocol;
    use crate::admin::to_line;

    fn example() -> Status {
        let diagnosis = Some(Default::default());
        Status {
            diagnosis,
            ..crate::fixtures::example()
        }
    }

    fn finding(severity: Severity, text: &str) -> Problem {
        Problem::new(Code::DiskFull, severity, text).fix("type this")
    }

    fn sent(problem: &Problem) -> serde_json::Value {
        serde_json::to_value(problem).unwrap()
    }

    #[test]
    fn a_move_from_drbd_replaces_the_advice_to_promote() {
        let mut status = example();
        status.notice = "expires".into();
        status.diagnosis.as_mut().unwrap().lacks_primary = true;
        let worn = Status::merge(status.clone(), vec![finding(Severity::Degraded, "worn")]);
        assert_eq!(
            worn.notice,
            "nobody serves: no node is Primary; run replctl promote on the node that is to serve; expires"
        );
        let moving = Problem::warning(Code::DrbdMove, "switched");
        assert_eq!(Status::merge(status, vec![moving]).notice, "expires");
    }

    #[test]
    fn the_remedy_has_only_whole_steps_that_lose_nothing() {
        let wipe = Advice::run("b", "wipe it", "echo b | wipe").losing("all");
        let problem = Problem::warning(Code::DiskFull, "full").with([wipe]);
        assert_eq!(sent(&problem)["remedy"], SEE_STATUS);
        let long = Advice::run("b", "copy", "x".repeat(TEXT_BYTES_MAX));
        let problem = problem.with([Advice::run("b", "look", "df"), long]);
        assert_eq!(sent(&problem)["remedy"], "on b, look: run df");
    }

    #[test]
    fn the_forms_of_other_versions_keep_their_code_and_their_steps() {
        let read = |json| serde_json::from_str::<Problem>(json).unwrap();
        let later =
            read(r#"{"code": "a-1\" ", "severity": "grave", "text": "t", "remedy": "act"}"#);
        assert_eq!(
            (later.code, later.severity),
            (Code::NodeFault, Severity::Degraded)
        );
        assert_eq!(
            [&sent(&later)["code"], &sent(&later)["remedy"]],
            ["a-1", "act"]
        );
        let audit = read(r#"{"text": "a stray", "remedy": "stop it", "command": "kill 7"}"#);
        assert_eq!(audit.to_string(), "a stray; stop it: run kill 7");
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
    fn any_number_of_long_findings_fits_into_a_line() {
        let long = "\"".repeat(100_000);
        let own = Problem::failure(Code::DiskFull, &long).on(&long).fix(&long);
        let risky = own.clone().with([Advice::manual("a", &long).losing(&long)]);
        let findings = [risky, own].into_iter().cycle().take(100).collect();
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
        let with = |text: &str, command: Option<&str>| {
            let mut step = Advice::manual("", "");
            (step.host, step.text, step.loses) = (text.into(), text.into(), Some(text.into()));
            step.command = command.map(str::to_owned);
            Problem::failure(Code::DiskFull, text).on(text).with([step])
        };
        assert_eq!(with("a\nb", Some("a\nb")).bounded(), with("a b", None));
    }

    #[test]
    fn all_findings_share_the_room_for_advice_and_a_short_one_still_fits_after_a_long_one() {
        let mut findings = [9, 9, 1].map(|steps| {
            let step = Advice::manual("a", "x".repeat(500));
            finding(Severity::Down, "").with(vec![step; steps])
        });
        limit_advice(&mut findings);
        assert_eq!(findings.map(|finding| finding.advice.len()), [10, 1, 2]);
    }
}
