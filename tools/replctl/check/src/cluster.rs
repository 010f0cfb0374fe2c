//! The verdict's causes, so that `check` and `status --all` agree. They are warnings, because this
//! node can run in spite of them.

use repl_base::nodes::queries::judge;
use repl_cluster::admin::problem::Problem;
use repl_cluster::admin::verdict::rules;
use repl_cluster::admin::{Cause, Code, Severity, Status};
use repl_cluster::node::observers::observe;

use crate::host::{Host, Outcome};

fn own_report<'a>(host: &'a Host<'_>) -> Option<&'a Status> {
    let mut reports = host.replies().iter().flatten();
    reports.find(|report| report.node == host.node.name)
}

/// Whether the screen would repeat itself. Only warnings are left out, so no result depends on it.
fn is_told(host: &Host<'_>, text: &str) -> bool {
    let own = text.strip_prefix(&format!("on {}, ", host.node.name));
    let text = own.unwrap_or(text);
    host.problems().any(|told| told.to_string().contains(text))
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
    // The rows "space" have this host's shortages with their sizes.
    let is_own_room = |cause: &&Cause| {
        let is_room = [Code::LittleSpace, Code::ThinPool]
            .map(Code::name)
            .contains(&&*cause.code);
        is_room && cause.node.as_ref() == Some(&node.name)
    };
    let differences = differences.iter().filter(|cause| !is_own_room(cause));
    let findings = differences.map(|difference| difference.finding());
    let new = findings.filter(|finding| !is_told(host, &finding.text));
    Vec::from_iter(new.map(|finding| Problem::of(&finding, Severity::Degraded)))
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
        for cause in verdict.faults().filter(|cause| !is_told(host, &cause.text)) {
            let code = Code::named(&cause.code).unwrap_or(Code::NodeFault);
            found.push(Problem::warning(code, &cause.text).fix_after("; ", SEE));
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
