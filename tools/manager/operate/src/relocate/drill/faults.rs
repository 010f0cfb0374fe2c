//! Tells the faults that a drill's move has revealed from those that were known before it.

use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::Config;

use crate::relocate::nodes::Answers;

/// The codes of the audit's findings and of impairments. Each stands for many faults.
const OF_SERVICE: [Code; 2] = [Code::NotReplicated, Code::ServiceImpaired];

/// Identifies a fault across a start of the service. Where the code does not suffice, this has the
/// words too, without the numbers of processes and the host's name.
fn identity(fault: &Problem) -> (Code, Vec<&str>) {
    let words = fault.text.split([' ', ',', ':', ';']);
    let lasting = words.filter(|word| {
        OF_SERVICE.contains(&fault.code) && !fault.is_of(word) && word.parse::<u64>().is_err()
    });
    (fault.code, lasting.collect())
}

/// Returns the faults for which a data host fails the drill, unless they were known before. The
/// lost items of the offer are judged elsewhere.
pub(super) fn all(config: &Config, answers: &Answers) -> Vec<Problem> {
    let (causes, mut found) = (answers.judge(config).causes, Vec::new());
    for (host, answer) in &answers.0 {
        let mut add = |code, seen: String| found.push(Problem::warning(code, seen).on(host));
        // The verdict follows the report only after some seconds.
        if let Some(report) = answer.as_ref().ok().and_then(|node| node.report()) {
            for finding in &report.audit {
                add(Code::NotReplicated, finding.to_string());
            }
            for own in report
                .problems()
                .iter()
                .filter(|own| own.is(Code::ServiceImpaired))
            {
                add(own.code, own.to_string());
            }
        }
        for cause in causes.iter().filter(|c| c.node.as_ref() == Some(host)) {
            let code = cause.code;
            if cause.fails_drill() && code != Code::NotOffered && !OF_SERVICE.contains(&code) {
                add(code, cause.text.clone());
            }
        }
    }
    found
}

/// The faults from before the first move.
pub(super) struct Known<'a> {
    /// The host that had the service. Its faults can move with the service.
    pub(super) home: &'a str,
    pub(super) faults: Vec<Problem>,
}

impl Known<'_> {
    /// Returns the texts of the new faults of `host`.
    pub(super) fn revealed(&self, present: Vec<Problem>, host: &str) -> Vec<String> {
        let is_known = |new: &Problem| {
            let mut same = self
                .faults
                .iter()
                .filter(|old| identity(old) == identity(new));
            same.any(|old| old.is_of(host) || old.is_of(self.home))
        };
        let new = present
            .into_iter()
            .filter(|own| own.is_of(host) && !is_known(own));
        new.map(|own| own.text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_service(host: &str, seen: String) -> Problem {
        Problem::warning(Code::NotReplicated, seen).on(host)
    }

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
                faults: vec![of_service(host, text.into())],
            };
            let present = vec![
                of_service("b", "process 91 writes /x1 on b; kill 91".into()),
                of_service("c", "elsewhere".into()),
            ];
            assert_eq!(
                known.revealed(present, "b").len(),
                usize::from(is_new),
                "{text}"
            );
        }
    }
}
