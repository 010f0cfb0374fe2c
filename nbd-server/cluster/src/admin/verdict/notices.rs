//! Chooses the notices to show beside the causes. A node words a notice without regard to the rest of
//! the cluster, so its advice can contradict the verdict's.

use super::Cause;
use super::causes::{EFFECTS_OF_PROTECT, unfinished_protect};
use super::texts::{NO_PRIMARY, Notice};
use crate::admin::facts::topics::PACEMAKER;
use crate::admin::{Code, Finding, Severity, Status};

const NOT_PROMOTED: &str =
    "nobody serves: Pacemaker has promoted no node; replctl status --all says why";

impl Status {
    /// The parts of the notice on which the verdict, with these `causes`, has not decided.
    #[must_use]
    pub fn notices_beside(&self, causes: &[Cause]) -> Vec<String> {
        let whole = self.without_findings(&self.notice);
        let is_managed = self.fact(&PACEMAKER) == Some(true);
        let has_cause = causes.iter().any(|cause| cause.is(Code::NoPrimary));
        let parts = Notice::all_in(&whole)
            .into_iter()
            .map(|notice| match notice {
                Notice::NoPrimary if has_cause => "",
                Notice::NoPrimary if is_managed => NOT_PROMOTED,
                Notice::NoPrimary => NO_PRIMARY,
                Notice::Other(text) => text,
            });
        let own = Vec::from_iter(parts.filter(|text| !text.is_empty())).join("; ");
        // A missing `auto-failover` is a cause wherever its start is the right advice.
        let is_decided = |code| {
            code == Code::NoAutoFailover
                || EFFECTS_OF_PROTECT.contains(&code) && unfinished_protect(self).is_some()
        };
        let findings = self.findings.iter().filter(|finding| {
            finding.severity == Severity::Notice && !finding.code().is_some_and(is_decided)
        });
        // The Primary repeats some causes as its own findings.
        let findings = findings.filter(|own| {
            let is_same = |cause: &Cause| (&cause.code, &cause.text) == (&own.code, &own.text);
            !causes.iter().any(is_same)
        });
        std::iter::once(own)
            .chain(findings.map(Finding::to_string))
            .filter(|text| !text.is_empty())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Urgency;
    use super::*;
    use crate::admin::Advice;
    use crate::fixtures::example;

    #[test]
    fn no_notice_advises_against_the_verdict() {
        let mut status = example();
        status.notice = format!("{NO_PRIMARY}; expires");
        let notices = [Code::NoAutoFailover, Code::NoSparePath, Code::BadAddress]
            .map(|code| Finding::new(code, Severity::Notice, code.name(), "act"));
        let mut report = Status::merge(status.clone(), notices.into());
        assert_eq!(
            report.notices_beside(&[]),
            [
                status.notice.as_str(),
                "no-spare-path; act",
                "bad-address; act"
            ]
        );
        let unfinished = Finding::new(Code::Unprotected, Severity::Degraded, "killed", "finish");
        let step = Advice::manual(&status.node, "finish");
        report.findings.push(unfinished.with_advice([step]));
        let outage = Cause::new(Code::NoPrimary, None, Urgency::First, "wait");
        assert_eq!(
            report.notices_beside(&[outage]),
            ["expires", "bad-address; act"]
        );
    }
}
