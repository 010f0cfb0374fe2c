//! Finds the faults that Pacemaker's scheduler cannot see, and that cost data or the service in a
//! move: a missing constraint, a unit that systemd starts too, and files outside the volumes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::{ServiceConfig, VolumeMount};

use crate::graph::Graph;
use crate::rules::{self, commands, ties};
use crate::{cib, host, needs};

/// The meta attribute with the paths that each host may have for itself, separated by commas.
const LOCAL: &str = "repl-local";
/// The pause between two looks at a host without findings.
const PAUSE: Duration = Duration::from_secs(60);
/// A look can fail while systemd is busy. That is reported only after this time.
const FAILURE_TIME: Duration = Duration::from_secs(120);

/// Returns each directory outside the volumes in which the service writes a file, with a sentence
/// about that file. The audit is in a crate that depends on this one.
pub type Audit = fn(&ServiceConfig) -> Result<BTreeMap<PathBuf, String>, String>;

/// The findings on this host.
#[derive(Default)]
pub(crate) struct Risks {
    due: Option<Instant>,
    failing_since: Option<Instant>,
    /// A recording is open only during its call, but its finding must stay.
    leaks: BTreeMap<PathBuf, String>,
    found: Vec<Problem>,
}

impl Risks {
    /// Discards the findings, after a change of Pacemaker's configuration or status.
    pub(crate) fn forget(&mut self) {
        self.due = None;
        self.leaks.clear();
    }

    pub(crate) fn is_due(&self) -> bool {
        !self.found.is_empty() || self.due.is_none_or(|due| Instant::now() >= due)
    }

    pub(crate) fn found(&self) -> &[Problem] {
        &self.found
    }

    /// `audit` is `None` on a host that does not run the service.
    pub(crate) fn look(&mut self, graph: &Graph<'_>, me: &str, audit: Option<Audit>) {
        let now = Instant::now();
        match self.find(graph, me, audit) {
            Ok(found) => {
                (self.found, self.due, self.failing_since) = (found, Some(now + PAUSE), None);
            }
            Err(why) if now > *self.failing_since.get_or_insert(now) + FAILURE_TIME => {
                self.found = vec![Problem::unchecked(&format!("the service on {me}"), why)];
            }
            Err(_) => {}
        }
    }

    fn find(
        &mut self,
        graph: &Graph<'_>,
        me: &str,
        audit: Option<Audit>,
    ) -> Result<Vec<Problem>, String> {
        let enabled = host::enabled(rules::units(graph)).map_err(|failure| failure.line())?;
        let mut found = Vec::from_iter(enabled.iter().map(|unit| rules::started_twice(unit)));
        let service = declared(graph);
        if let Some(audit) = audit.filter(|_| !service.mounts.is_empty()) {
            // A directory that was moved to a volume is gone, or has become a link.
            (self.leaks).retain(|dir, _| dir.canonicalize().is_ok_and(|real| real == *dir));
            for (dir, text) in audit(&service)? {
                self.leaks.entry(dir).or_insert(text);
            }
            found.extend(leaks(graph, &service, &self.leaks));
        }
        for problem in &mut found {
            problem.text.insert_str(0, &format!("on {me}, "));
        }
        found.extend(audit.map_or_else(Vec::new, |_| ties::judge(graph)));
        let steps = found.iter_mut().flat_map(|problem| &mut problem.advice);
        steps.for_each(|step| me.clone_into(&mut step.host));
        Ok(found)
    }
}

/// Describes Pacemaker's service as the audit needs it.
fn declared(graph: &Graph<'_>) -> ServiceConfig {
    let units = graph.service().into_iter().filter(|e| cib::is_unit(e));
    let mount = |point: &str| VolumeMount {
        volume: String::new(),
        point: point.into(),
        directories: Vec::new(),
    };
    let local = cib::meta(graph.cib, graph.top(graph.volume), LOCAL);
    let local = local.into_iter().flat_map(|(paths, _)| paths.split(','));
    let local = local.map(str::trim).filter(|path| !path.is_empty());
    ServiceConfig {
        units: units.map(|unit| needs::unit(unit.get("type"))).collect(),
        mounts: needs::mount_points(graph).map(mount).collect(),
        local: local.map(PathBuf::from).collect(),
        ..ServiceConfig::default()
    }
}

/// Each command has all directories, so that a later one does not undo an earlier one.
fn leaks(
    graph: &Graph<'_>,
    service: &ServiceConfig,
    leaks: &BTreeMap<PathBuf, String>,
) -> Vec<Problem> {
    let local = service.local.iter().chain(leaks.keys());
    let local = Vec::from_iter(local.map(|path| path.to_string_lossy())).join(",");
    let accept = commands::meta(Some(graph.top(graph.volume)), LOCAL, &local);
    let problem = |text: &String| {
        Problem::warning(Code::NotReplicated, text)
            .fix("move that directory to a volume, and restart its server")
            .run("or, if each host may have its own, say so", &accept)
    };
    leaks.values().map(problem).collect()
}
