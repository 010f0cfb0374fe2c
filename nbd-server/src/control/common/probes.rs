//! Runs periodic checks that may block, and reports their results as findings.

use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use repl_cluster::admin::{Code, Problem, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::host::threads::lock;
use repl_cluster::host::ticks::tick;

use super::context::Context;
use crate::control::runtime;

/// How often a probe checks whether the data thread has started.
const START_PAUSE: Duration = Duration::from_millis(20);

/// The state of the node when a probe starts.
#[derive(Debug)]
pub(crate) struct Subject {
    /// The config that `repld` runs with.
    pub(crate) config: Arc<Config>,
    /// This node.
    pub(crate) node: Node,
    /// The current status.
    pub(crate) status: Status,
}

/// While `check` fails, its last findings stay, and a notice has the error. `words` returns what the
/// node cannot do, and the remedy.
pub(crate) fn or_last(
    words: impl Fn(&Subject) -> (String, String),
    mut check: impl FnMut(&Subject) -> io::Result<Vec<Problem>>,
) -> impl FnMut(&Subject) -> Vec<Problem> {
    let mut last = Vec::new();
    move |subject| {
        let error = check(subject).map(|found| last = found).err();
        let notice = error.map(|error| {
            let (task, remedy) = words(subject);
            let text = format!("{} cannot {task}: {error}", subject.node.name);
            Problem::notice(Code::NotCompared, text).fix(remedy)
        });
        last.iter().cloned().chain(notice).collect()
    }
}

/// The words of [`or_last`] for a check of the mounts.
pub(crate) fn on_mounts(_: &Subject) -> (String, String) {
    ("look at its mounts".to_owned(), String::new())
}

/// Starts probes. Each also runs when an operator asks for the status.
#[derive(Clone)]
pub(crate) struct Probes {
    cx: Rc<Context>,
    report: Rc<dyn Fn() -> Rc<Status>>,
    needs_pauses: bool,
}

impl Probes {
    /// `report` returns the node's current status.
    pub(crate) fn new(cx: &Rc<Context>, report: impl Fn() -> Rc<Status> + 'static) -> Self {
        Self {
            cx: Rc::clone(cx),
            report: Rc::new(report),
            needs_pauses: false,
        }
    }

    /// For a check that reports a fault only if two runs agree. A request would bring those runs too
    /// close together, so it repeats the check only while that has findings.
    pub(crate) fn with_pauses(&self) -> Self {
        Self {
            needs_pauses: true,
            ..self.clone()
        }
    }

    /// Runs `check` every `period`, and makes its result the findings of the source `name`.
    ///
    /// `check` runs on the worker thread, so it may block on a disk or a mount. While
    /// it blocks, its last findings stay and it is not started again. The first run waits for the
    /// data thread to start.
    pub(crate) fn start(
        &self,
        name: &'static str,
        period: Duration,
        check: impl FnMut(&Subject) -> Vec<Problem> + Send + 'static,
    ) {
        self.run(name, async move |_| tick(period).await, check);
    }

    /// Like [`Self::start`], but `period` applies only while `check` has findings, and after a change
    /// of the status, of the mounts, or of the paths that `watch` adds. Otherwise it runs rarely.
    pub(crate) fn follow(
        &self,
        name: &'static str,
        period: Duration,
        watch: fn(&Subject, &PathWatch),
        mut check: impl FnMut(&Subject) -> Vec<Problem> + Send + 'static,
    ) {
        let (mut schedule, paths) = (
            self.cx.check_schedule(period),
            Arc::clone(&self.cx.host.paths),
        );
        self.run(
            name,
            async move |has_findings| schedule.next(has_findings).await,
            move |subject| {
                watch(subject, &paths);
                check(subject)
            },
        );
    }

    /// The argument of `pause` is whether the check has findings.
    fn run(
        &self,
        name: &'static str,
        mut pause: impl AsyncFnMut(bool) + 'static,
        check: impl FnMut(&Subject) -> Vec<Problem> + Send + 'static,
    ) {
        let (cx, report) = (Rc::clone(&self.cx), Rc::clone(&self.report));
        let check = Arc::new(Mutex::new(check));
        let (mut turn, needs_pauses) = (cx.looks.join(), self.needs_pauses);
        runtime::spawn(async move {
            let mut has_warned = false;
            while !cx.is_stopping() {
                if cx.volumes().is_none() {
                    tokio::time::sleep(START_PAUSE).await;
                    continue;
                }
                let subject = Subject {
                    config: cx.config(),
                    node: cx.node(),
                    status: Status::clone(&report()),
                };
                let check = Arc::clone(&check);
                let job = move || lock(&check)(&subject);
                let result = cx.worker.run(job).await;
                let has_findings = !result.as_ref().is_ok_and(Vec::is_empty);
                match result {
                    Ok(findings) => cx.findings.set(name, findings),
                    Err(_) if has_warned => {}
                    Err(error) => {
                        has_warned = true;
                        tracing::warn!(
                            "cannot start a thread for the periodic check of {name}: {error}"
                        );
                    }
                }
                turn.pause_or_rest(has_findings || !needs_pauses, pause(has_findings))
                    .await;
            }
        });
    }
}
