//! The current findings of this node, by source.
//!
//! A source replaces all its findings at once, and clears them with an empty list. There are three
//! kinds of source: a task of the control thread ([`Findings::set`]), a periodic check that
//! may block (`probes`), and another program (`Request::SetFindings`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use repl_cluster::admin::{AdminError, ExitCode, Problem, Severity};

use super::changes::Changes;

/// The most sources in other programs.
const PROGRAMS_MAX: usize = 16;
/// The longest name of such a source, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// The most findings that are kept for one source.
const PER_SOURCE_MAX: usize = 16;

/// Programs have their own names, so they cannot clear what `repld` found.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Daemon(&'static str),
    Program(String),
}

#[derive(Debug)]
struct Entry {
    findings: Vec<Problem>,
    expires: Option<Instant>,
}

/// The findings of all sources.
#[derive(Debug)]
pub(crate) struct Findings {
    entries: RefCell<BTreeMap<Source, Entry>>,
    changes: Changes,
}

impl Findings {
    pub(crate) fn new(changes: Changes) -> Self {
        Self {
            entries: RefCell::default(),
            changes,
        }
    }

    /// The findings that have not expired.
    pub(crate) fn current(&self, now: Instant) -> Vec<Problem> {
        let mut entries = self.entries.borrow_mut();
        entries.retain(|_, entry| entry.expires.is_none_or(|at| now < at));
        let all = entries.values().flat_map(|entry| &entry.findings);
        all.cloned().collect()
    }

    /// Replaces and logs the findings of a source.
    fn replace(&self, source: Source, findings: &[Problem], expires: Option<Instant>) {
        let findings = Vec::from_iter(findings.iter().take(PER_SOURCE_MAX).map(Problem::bounded));
        let mut entries = self.entries.borrow_mut();
        let before = entries.remove(&source).map_or(Vec::new(), |e| e.findings);
        let lacks = |list: &[Problem], code| list.iter().all(|f| f.code != code);
        for new in findings.iter().filter(|f| lacks(&before, f.code)) {
            match new.severity {
                Severity::Notice => tracing::info!("{new} [{}]", new.code_name()),
                _ => tracing::warn!("{new} [{}]", new.code_name()),
            }
        }
        for old in before.iter().filter(|f| lacks(&findings, f.code)) {
            tracing::info!("resolved: {} [{}]", old.text, old.code_name());
        }
        if before != findings {
            self.changes.announce();
        }
        if !findings.is_empty() {
            entries.insert(source, Entry { findings, expires });
        }
    }

    /// Replaces the findings of one part of `repld`. An empty list clears them.
    pub(crate) fn set(&self, source: &'static str, findings: Vec<Problem>) {
        self.replace(Source::Daemon(source), &findings, None);
    }

    /// Replaces the findings of another program on this host.
    pub(crate) fn set_of_program(
        &self,
        name: String,
        findings: &[Problem],
        lifetime_ms: Option<u64>,
    ) -> Result<(), AdminError> {
        if name.len() > NAME_BYTES_MAX {
            let text = format!("a source's name has at most {NAME_BYTES_MAX} bytes; shorten it");
            return Err(AdminError::new(ExitCode::Usage, text));
        }
        let (source, now) = (Source::Program(name), Instant::now());
        let other = |s: &&Source| matches!(s, Source::Program(_)) && **s != source;
        let others = self.entries.borrow().keys().filter(other).count();
        if others >= PROGRAMS_MAX && !findings.is_empty() {
            let text = format!("{PROGRAMS_MAX} programs already report findings; clear some first");
            return Err(AdminError::new(ExitCode::Failed, text));
        }
        let expires = lifetime_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms)));
        self.replace(source, findings, expires);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_cluster::admin::Code;

    fn full() -> Vec<Problem> {
        vec![Problem::warning(Code::DiskFull, "full")]
    }

    #[test]
    fn only_a_change_wakes_the_watchers() {
        let findings = Findings::new(Changes::default());
        let mut changed = findings.changes.subscribe();
        for (list, is_change) in [(full(), true), (full(), false), (Vec::new(), true)] {
            changed.mark_unchanged();
            findings.set("space", list);
            assert_eq!(changed.has_changed().unwrap(), is_change);
        }
    }

    #[test]
    fn a_program_cannot_clear_the_daemon_s_findings_and_its_own_expire() {
        let findings = Findings::new(Changes::default());
        findings.set("space", full());
        findings.set_of_program("space".into(), &[], None).unwrap();
        findings
            .set_of_program("web".into(), &full(), Some(3_600_000))
            .unwrap();
        let now = Instant::now();
        assert_eq!(findings.current(now).len(), 2);
        assert_eq!(findings.current(now + Duration::from_secs(3601)), full());
    }

    #[test]
    fn a_program_may_update_and_clear_its_findings_at_the_limit_and_then_frees_its_place() {
        let findings = Findings::new(Changes::default());
        let set =
            |name: usize, list: &[Problem]| findings.set_of_program(name.to_string(), list, None);
        findings.set("space", full());
        (0..PROGRAMS_MAX).for_each(|name| set(name, &full()).unwrap());
        assert!(set(PROGRAMS_MAX, &full()).is_err());
        set(PROGRAMS_MAX, &[]).unwrap();
        set(0, &full()).unwrap();
        set(0, &[]).unwrap();
        set(PROGRAMS_MAX, &full()).unwrap();
        for (bytes, is_ok) in [(NAME_BYTES_MAX, true), (NAME_BYTES_MAX + 1, false)] {
            assert_eq!(
                findings
                    .set_of_program("x".repeat(bytes), &[], None)
                    .is_ok(),
                is_ok
            );
        }
    }

    #[test]
    fn a_repeated_finding_gets_the_new_lifetime() {
        let findings = Findings::new(Changes::default());
        for lifetime_ms in [60_000, 3_600_000] {
            findings
                .set_of_program("web".into(), &full(), Some(lifetime_ms))
                .unwrap();
        }
        assert_eq!(
            findings.current(Instant::now() + Duration::from_secs(61)),
            full()
        );
    }
}
