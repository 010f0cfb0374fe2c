//! Keeps a check that cannot read its record from reporting that nothing is wrong.

use std::io;

use repl_cluster::admin::Problem;

use crate::control::common::{Subject, or_last};

/// While `check` fails, its last finding stays, and a notice names the `input` and the error.
pub(super) fn keeping_last(
    input: &'static str,
    check: fn(&Subject) -> io::Result<Option<Problem>>,
) -> impl FnMut(&Subject) -> Vec<Problem> {
    let words = move |subject: &Subject| {
        let remedy = format!("check the files in {}", subject.node.data_dir.display());
        (format!("read {input}"), remedy)
    };
    or_last(words, move |subject| check(subject).map(Vec::from_iter))
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_cluster::admin::Code;
    use repl_cluster::manager::node::protection::{record_path, unfinished};

    #[test]
    fn a_damaged_record_ends_no_finding_but_a_removed_one_does() {
        let bench = crate::control::testing::Bench::new(1);
        let subject = bench.subject();
        let file = record_path(&subject.node);
        let mut check = keeping_last("x", |s| unfinished(&s.config, &s.node));
        let mut codes = || Vec::from_iter(check(&subject).iter().map(|found| found.code));
        std::fs::write(&file, r#"{"step": "restoring"}"#).unwrap();
        assert_eq!(codes(), [Code::Unprotected]);
        std::fs::write(&file, "{").unwrap();
        assert_eq!(codes(), [Code::Unprotected, Code::NotCompared]);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(codes(), []);
    }
}
