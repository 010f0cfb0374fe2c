//! Formats the declared service's calls, and when each host last ran it.

use std::time::UNIX_EPOCH;

use repl_cluster::admin::Status;
use repl_cluster::manager::admin::service::Phase;

use super::backup::age;

/// Returns a line for each host that has counted its calls.
pub(super) fn calls<'a>(reports: impl IntoIterator<Item = &'a Status>) -> String {
    let line = |r: &Status| {
        let service = r.service.as_ref()?;
        Some(format!(
            "  {} on {}{}\n",
            crate::ui::output::calls(service.calls?),
            r.node,
            crate::ui::output::recovery(service.recovers_calls, service.returning_calls)
        ))
    };
    reports.into_iter().filter_map(line).collect()
}

/// Returns the line about the last drill. It is empty without `[service]`.
pub fn drill<'a>(reports: impl IntoIterator<Item = &'a Status>) -> String {
    let all = reports
        .into_iter()
        .filter_map(|r| r.service.as_ref()?.drills);
    let Some(drills) = all.max_by_key(|own| own.passed_at.max(own.failed_at)) else {
        return String::new();
    };
    let now = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs());
    let ago = |at| age(now.saturating_sub(at));
    let failed_at = drills.failed_at.filter(|at| Some(*at) > drills.passed_at);
    let text = match (failed_at.map(ago), drills.passed_at.map(ago)) {
        (None, None) => "none is recorded".to_owned(),
        (None, Some(passed)) => format!("passed {passed} ago"),
        (Some(failed), None) => format!("FAILED {failed} ago; none has passed"),
        (Some(failed), Some(passed)) => format!("FAILED {failed} ago; one passed {passed} ago"),
    };
    format!("  last drill: {text}\n")
}

/// Returns one line for all hosts. It is empty unless one of them has a record.
pub(super) fn line<'a>(reports: impl Iterator<Item = &'a Status>) -> String {
    let hosts = Vec::from_iter(reports.filter_map(|r| Some((&r.node, r.service.as_ref()?))));
    if hosts
        .iter()
        .all(|(_, service)| service.last_served_at.is_none())
    {
        return String::new();
    }
    let now = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs());
    let texts = hosts
        .iter()
        .map(|(node, service)| match service.last_served_at {
            _ if service.phase == Some(Phase::Running) && !service.down => format!("{node} now"),
            Some(at) => format!("{node} {} ago", age(now.saturating_sub(at))),
            None => format!("{node} has no record"),
        });
    format!("  last served: {}\n", Vec::from_iter(texts).join(", "))
}
