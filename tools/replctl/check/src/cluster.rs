//! The verdict's causes, so that `check` and `status --all` agree. They are warnings, because this
//! node can run in spite of them.

use repl_base::nodes::queries::judge;
use repl_cluster::admin::Problem;
use repl_cluster::admin::verdict::rules;
use repl_cluster::admin::{Code, Severity, Status};
use repl_cluster::node::observers::observe;

use crate::host::{Host, Outcome};

fn own_report<'a>(host: &'a Host<'_>) -> Option<&'a Status> {
    let mut reports = host.replies().iter().flatten();
    reports.find(|report| report.node == host.node.name)
}

/// Whether the screen would repeat itself. Only warnings are left out, so no result depends on it.
fn is_told(host: &Host<'_>, new: &Problem) -> bool {
    let is_own = new.is_of(&host.node.name);
    let mut alike = host.problems().filter(|told| told.code == new.code);
    // This host's own rows have its shortages and its audit, with more details.
    let has_row = matches!(
        new.code,
        Code::LittleSpace | Code::ThinPool | Code::NotReplicated
    );
    alike.any(|told| told.text == new.text || is_own && has_row)
}

/// Compares the hosts. While its `repld` is stopped, this one runs the verdict's observers itself.
pub(super) fn differences(host: &Host<'_>) -> Vec<Problem> {
    let (config, node, replies) = (host.config, host.node, host.replies());
    let verdict = judge(config, replies);
    let differences = if own_report(host).is_none() && host.is_data() {
        let facts = &observe(config, node);
        let reports = replies.iter().flatten();
        let others = reports.filter_map(|report| rules::Host::of(config, report));
        let all = Vec::from_iter(others.chain([rules::Host { node, facts }]));
        rules::compare(config, &all, verdict.serves.as_deref())
    } else {
        verdict.differences.clone()
    };
    let new = differences.into_iter().filter(|new| !is_told(host, new));
    Vec::from_iter(new.map(as_warning))
}

/// A line of `check` does not say which node has the problem, so each step names its host.
fn as_warning(mut problem: Problem) -> Problem {
    (problem.severity, problem.node) = (Severity::Degraded, None);
    problem
}

pub(super) fn causes(host: &Host<'_>) -> Vec<Problem> {
    const SEE: &str = "see replctl status --all";
    let verdict = judge(host.config, host.replies());
    let mut found = Vec::from_iter(verdict.is_locked_out.then(|| {
        let seen = "this host is locked out, so change nothing on the others";
        Problem::warning(Code::Refused, seen).fix(SEE)
    }));
    // A new cluster has to pass before its first promotion.
    if own_report(host).is_some_and(|own| own.epoch > 0) {
        for cause in verdict.faults().filter(|cause| !is_told(host, cause)) {
            found.push(Problem::warning(cause.code, &cause.text).fix(SEE));
        }
    }
    found
}

pub(super) fn pacemaker(host: &Host<'_>) -> Vec<Outcome> {
    match repl_pacemaker::host::check(host.config, host.node) {
        Ok(Some(faults)) if faults.is_empty() => vec![Ok(
            "the constraints, monitors, time-outs and fencing suit this disk".into(),
        )],
        Ok(faults) => Vec::from_iter(faults.into_iter().flatten().map(Err)),
        Err(failure) => {
            let text = format!("its configuration was not checked: {}", failure.line());
            vec![Err(Problem::warning(Code::PacemakerUnknown, text))]
        }
    }
}
