//! Tells the faults that a drill's move has revealed from those that were known before it.

use nbd_server::admin::Code;
use nbd_server::config::Config;

use crate::relocate::nodes::Answers;

/// Identifies a fault across a start of the service.
#[derive(PartialEq, Eq)]
enum Identity {
    /// A cause of the verdict, by its code.
    Cause(String),
    /// A finding of the audit or an impairment. Many share one code, so this has the words, without
    /// the numbers of processes and the host's name.
    OfService(Vec<String>),
}

/// A fault for which a host fails the drill, unless it was known before.
pub(super) struct Fault {
    host: String,
    identity: Identity,
    pub(super) text: String,
}

impl Fault {
    fn of_service(host: &str, text: String) -> Self {
        let words = text.split([' ', ',', ':', ';']);
        let lasting = words.filter(|word| *word != host && word.parse::<u64>().is_err());
        Self {
            host: host.to_owned(),
            identity: Identity::OfService(lasting.map(str::to_owned).collect()),
            text,
        }
    }
}

/// Returns the faults of the data hosts, apart from the lost items of the offer.
pub(super) fn all(config: &Config, answers: &Answers) -> Vec<Fault> {
    const JUDGED_ELSEWHERE: [Code; 3] =
        [Code::NotReplicated, Code::ServiceImpaired, Code::NotOffered];
    let (causes, mut found) = (answers.judge(config).causes, Vec::new());
    // An older host sends its impairments as one text, which only another such text can equal.
    let mut reports = (answers.0.iter()).filter_map(|(_, answer)| answer.as_ref().ok()?.report());
    let are_apart = reports.all(|report| report.impairments.is_some());
    for (host, answer) in &answers.0 {
        // The verdict follows the report only after some seconds.
        if let Some(report) = answer.as_ref().ok().and_then(|node| node.report()) {
            let apart = report.impairments.clone().filter(|_| are_apart);
            let impairments = apart.unwrap_or_else(|| Vec::from_iter(report.impairment.clone()));
            let texts = report
                .audit
                .iter()
                .map(ToString::to_string)
                .chain(impairments);
            found.extend(texts.map(|text| Fault::of_service(host, text)));
        }
        let own = causes.iter().filter(|cause| {
            cause.node.as_ref() == Some(host)
                && cause.fails_drill()
                && !JUDGED_ELSEWHERE.iter().any(|code| cause.is(*code))
        });
        found.extend(own.map(|cause| Fault {
            host: host.clone(),
            identity: Identity::Cause(cause.code.clone()),
            text: cause.text.clone(),
        }));
    }
    found
}

/// The faults from before the first move.
pub(super) struct Known<'a> {
    /// The host that had the service. Its faults can move with the service.
    pub(super) home: &'a str,
    pub(super) faults: Vec<Fault>,
}

impl Known<'_> {
    /// Returns the texts of the new faults of `host`.
    pub(super) fn revealed(&self, present: Vec<Fault>, host: &str) -> Vec<String> {
        let is_known = |new: &Fault| {
            let mut same = self
                .faults
                .iter()
                .filter(|old| old.identity == new.identity);
            same.any(|old| old.host == host || old.host == self.home)
        };
        let new = present
            .into_iter()
            .filter(|own| own.host == host && !is_known(own));
        new.map(|own| own.text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_known_from_its_own_host_or_from_the_one_that_had_the_service() {
        for (host, text, is_new) in [
            ("a", "process 7 writes /x1 on a; kill 7", false),
            ("b", "process 8 writes /x1 on b; kill 8", false),
            ("c", "process 7 writes /x1 on c; kill 7", true),
            ("a", "process 7 writes /x2 on a; kill 7", true),
        ] {
            let known = Known {
                home: "a",
                faults: vec![Fault::of_service(host, text.into())],
            };
            let present = vec![
                Fault::of_service("b", "process 91 writes /x1 on b; kill 91".into()),
                Fault::of_service("c", "elsewhere".into()),
            ];
            assert_eq!(
                known.revealed(present, "b").len(),
                usize::from(is_new),
                "{text}"
            );
        }
    }
}
