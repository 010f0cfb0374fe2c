//! Chooses the notices to show beside the causes. A node words a notice without regard to the rest of
//! the cluster, so its advice can contradict the verdict's.

use super::causes::{EFFECTS_OF_PROTECT, unfinished_protect};
use crate::admin::Problem;
use crate::admin::facts::topics::{FSTAB, PACEMAKER};
use crate::admin::finding::NO_PRIMARY;
use crate::admin::{Code, Severity, Status};
use crate::host::shell::quoted;

const NOT_PROMOTED: &str =
    "nobody serves: Pacemaker has promoted no node; replctl status --all says why";

impl Status {
    /// The parts of the notice on which the verdict, with these `causes`, has not decided.
    #[must_use]
    pub fn notices_beside(&self, causes: &[Problem]) -> Vec<String> {
        let is_managed = self.fact(&PACEMAKER) == Some(true);
        let has_cause = causes.iter().any(|cause| cause.is(Code::NoPrimary));
        let lacks_primary = self.diagnosis.as_ref().is_some_and(|it| it.lacks_primary);
        let outage = match self.fact(&FSTAB).unwrap_or_default().first() {
            _ if !lacks_primary || has_cause => String::new(),
            _ if is_managed => NOT_PROMOTED.to_owned(),
            Some(point) => format!(
                "nobody serves: no node is Primary; run mount {} on the host that is to serve",
                quoted(point)
            ),
            None => NO_PRIMARY.to_owned(),
        };
        // A missing `auto-failover` is a cause wherever its start is the right advice.
        let is_decided = |code| {
            code == Code::NoAutoFailover
                || EFFECTS_OF_PROTECT.contains(&code) && unfinished_protect(self).is_some()
        };
        let findings = self
            .findings
            .iter()
            .filter(|finding| finding.severity == Severity::Notice && !is_decided(finding.code));
        // The Primary repeats some causes as its own findings.
        let findings = findings.filter(|own| {
            let is_same = |cause: &Problem| (&cause.code, &cause.text) == (&own.code, &own.text);
            !causes.iter().any(is_same)
        });
        [outage, self.own_texts().1.to_owned()]
            .into_iter()
            .chain(findings.map(Problem::to_string))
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
        status.notice = "expires".into();
        status.diagnosis.get_or_insert_default().lacks_primary = true;
        let notices = [Code::NoAutoFailover, Code::NoSparePath, Code::BadAddress]
            .map(|code| Problem::notice(code, code.name()).fix("act"));
        let mut report = Status::merge(status.clone(), notices.into());
        assert_eq!(
            report.notices_beside(&[]),
            [
                NO_PRIMARY,
                "expires",
                "no-spare-path: act",
                "bad-address: act"
            ]
        );
        let unfinished = Problem::warning(Code::Unprotected, "killed").fix("finish");
        let step = Advice::manual(&status.node, "finish");
        report.findings.push(unfinished.with([step]));
        let outage = Problem::cause(Code::NoPrimary, None, Urgency::First, "wait");
        assert_eq!(
            report.notices_beside(&[outage]),
            ["expires", "bad-address: act"]
        );
    }
}
