//! The current findings of this node, by source.
//!
//! A source replaces all its findings at once, and clears them with an empty list. There are three
//! kinds of source: a task of the control thread ([`Shared::set_findings`]), a periodic check that
//! may block ([`probe`]), and another program (`Request::SetFindings`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::{Shared, runtime};
use crate::admin::{AdminError, ExitCode, Finding, Severity, Status};
use crate::config::{Config, Node};

/// The most sources in other programs.
const PROGRAMS_MAX: usize = 16;
/// The longest name of such a source, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// The most findings that are kept for one source.
const PER_SOURCE_MAX: usize = 16;

/// How often a probe checks whether the data thread has started.
const START_PAUSE: Duration = Duration::from_millis(20);

/// Programs have their own names, so they cannot clear what `repld` found.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Daemon(&'static str),
    Program(String),
}

#[derive(Debug)]
struct Entry {
    findings: Vec<Finding>,
    expires: Option<Instant>,
}

/// The findings of all sources.
#[derive(Debug, Default)]
pub(super) struct Findings(RefCell<BTreeMap<Source, Entry>>);

impl Findings {
    /// The findings that have not expired.
    pub(super) fn current(&self, now: Instant) -> Vec<Finding> {
        let mut entries = self.0.borrow_mut();
        entries.retain(|_, entry| entry.expires.is_none_or(|at| now < at));
        let all = entries.values().flat_map(|entry| &entry.findings);
        all.cloned().collect()
    }

    /// Replaces and logs the findings of a source. Returns whether they changed.
    fn set(&self, source: Source, mut findings: Vec<Finding>, expires: Option<Instant>) -> bool {
        findings.truncate(PER_SOURCE_MAX);
        let mut entries = self.0.borrow_mut();
        let before = entries.remove(&source).map_or(Vec::new(), |e| e.findings);
        let lacks = |list: &[Finding], code: &str| list.iter().all(|f| f.code != code);
        for new in findings.iter().filter(|f| lacks(&before, &f.code)) {
            match new.severity {
                Severity::Notice => tracing::info!("{new} [{}]", new.code),
                _ => tracing::warn!("{new} [{}]", new.code),
            }
        }
        for old in before.iter().filter(|f| lacks(&findings, &f.code)) {
            tracing::info!("resolved: {} [{}]", old.text, old.code);
        }
        let changed = before != findings;
        if !findings.is_empty() {
            entries.insert(source, Entry { findings, expires });
        }
        changed
    }
}

impl Shared {
    /// Replaces the findings of one part of `repld`. An empty list clears them.
    pub(super) fn set_findings(&self, source: &'static str, findings: Vec<Finding>) {
        if self.findings.set(Source::Daemon(source), findings, None) {
            self.notify_watchers();
        }
    }

    /// Replaces the findings of another program on this host.
    pub(super) fn set_findings_of_program(
        &self,
        name: String,
        findings: &[Finding],
        lifetime_ms: Option<u64>,
    ) -> Result<(), AdminError> {
        if name.len() > NAME_BYTES_MAX {
            let text = format!("a source's name has at most {NAME_BYTES_MAX} bytes; shorten it");
            return Err(AdminError::new(ExitCode::Usage, text));
        }
        let (source, now) = (Source::Program(name), Instant::now());
        let other = |s: &&Source| matches!(s, Source::Program(_)) && **s != source;
        let others = self.findings.0.borrow().keys().filter(other).count();
        if others >= PROGRAMS_MAX && !findings.is_empty() {
            let text = format!("{PROGRAMS_MAX} programs already report findings; clear some first");
            return Err(AdminError::new(ExitCode::Failed, text));
        }
        let expires = lifetime_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms)));
        let findings = findings.iter().map(Finding::bounded).collect();
        if self.findings.set(source, findings, expires) {
            self.notify_watchers();
        }
        Ok(())
    }
}

/// The state of the node when a probe starts.
#[derive(Debug)]
pub(super) struct Subject {
    /// The config that `repld` runs with.
    pub(super) config: Arc<Config>,
    /// This node.
    pub(super) node: Node,
    /// The current status.
    pub(super) status: Status,
}

/// Runs `check` every `period`, and makes its result the findings of the source `name`.
///
/// `check` runs on the [worker thread](super::worker), so it may block on a disk or a mount. While
/// it blocks, its last findings stay and it is not started again. The first run waits for the data
/// thread to start.
pub(super) fn probe(
    shared: &Rc<Shared>,
    name: &'static str,
    period: Duration,
    check: impl FnMut(&Subject) -> Vec<Finding> + Send + 'static,
) {
    let (shared, check) = (Rc::clone(shared), Arc::new(Mutex::new(check)));
    runtime::spawn(async move {
        let mut has_warned = false;
        while !shared.stopping.get() {
            if shared.volumes().is_none() {
                tokio::time::sleep(START_PAUSE).await;
                continue;
            }
            let subject = Subject {
                config: shared.config(),
                node: shared.node(),
                status: shared.status(),
            };
            let check = Arc::clone(&check);
            let job = move || check.lock().unwrap_or_else(PoisonError::into_inner)(&subject);
            match shared.worker.run(job).await {
                Ok(findings) => shared.set_findings(name, findings),
                Err(_) if has_warned => {}
                Err(error) => {
                    has_warned = true;
                    tracing::warn!(
                        "cannot start a thread for the periodic check of {name}: {error}"
                    );
                }
            }
            tokio::time::sleep(period).await;
        }
    });
}
