//! Keeps the footprint current on the active host, and compares a standby with it.

use std::collections::BTreeMap;
use std::time::Duration;

use repl_base::system::mutex::lock;
use repl_cluster::admin::{Code, Problem};
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::admin::files::{FilesReport, Stamp};
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::files::class::Site;
use repl_service::files::edits;
use repl_service::files::footprint::{Examiner, Footprint};
use repl_service::files::summary::Summary;

use super::{Files, IDLE_PERIOD, RETRY_PERIOD, Record, Upgrade};

/// A summary can change while it is read, so the first failures are not reported.
const QUIET_FAILURES: u32 = 2;

#[derive(Default)]
pub(super) struct FootprintWorker {
    examiner: Examiner,
    /// The last footprint that this host has observed or received, once it is loaded.
    footprint: Option<Footprint>,
    is_unsaved: bool,
    /// The findings of the last reliable survey.
    faults: Vec<Problem>,
    /// Whether the last turn has found the service on this host.
    has_surveyed: bool,
    peers: BTreeMap<String, (Stamp, Summary)>,
    failed_turns: u32,
    upgrade: Upgrade,
}

fn notice(text: String, remedy: &str) -> Problem {
    Problem::notice(Code::NotCompared, text).fix(remedy)
}

impl FootprintWorker {
    pub(super) fn turn(&mut self, files: &Files, watch: &PathWatch) -> Duration {
        let (record, active) = (
            Record::load(&files.node.run_dir),
            lock(&files.board).active.clone(),
        );
        let last = lock(&files.board).of_surveyor.clone();
        let runs_here = match &record {
            Ok(record) => record.as_ref().is_some_and(|record| record.is_running),
            Err(_) => self.has_surveyed,
        };
        if runs_here == self.has_surveyed && last.model == active && self.upgrade.is_awaited() {
            return Upgrade::PERIOD;
        }
        let mut failures = self.fetch(files);
        let (mut report, mut summary) = (FilesReport::default(), Summary::default());
        summary.edits.clone_from(&lock(&files.board).edits);
        let mut used = Vec::from_iter(self.peers.values().flat_map(|(_, peer)| peer.used.clone()));
        let model = active.and_then(|name| self.peers.get(&name)?.1.footprint.clone());
        match (record, model) {
            (Ok(Some(record)), _) if record.is_running => {
                let service = ServiceConfig {
                    mounts: record.declared.mounts,
                    units: record.declared.units,
                    ..files.declared.clone()
                };
                let site = Site {
                    service: &service,
                    ..files.site()
                };
                let footprint = self.update_footprint(files, site, watch, &mut report.findings);
                let mut spares = self
                    .peers
                    .iter()
                    .map(|(name, (_, peer))| (name, &peer.spares));
                let standby = spares.find(|(_, paths)| !paths.is_empty());
                if self.examiner.is_reliable() {
                    self.faults = footprint.findings(&files.config, site, standby, watch);
                }
                report.findings.extend(self.faults.clone());
                let edits = self
                    .peers
                    .values()
                    .flat_map(|(_, peer)| &peer.edits)
                    .chain(&summary.edits);
                used = edits
                    .filter(|edit| edits::is_used(site, edit, watch))
                    .cloned()
                    .collect();
                // After a stop, the paths have led to this host's own copies.
                if !matches!(Record::load(&files.node.run_dir), Ok(Some(now)) if now.is_running && now.mounted_at == record.mounted_at)
                {
                    return Duration::ZERO;
                }
                failures.extend(self.examiner.fault());
                summary.used.clone_from(&used);
                // Without a footprint, the standbys keep their last results.
                if self.examiner.is_reliable() {
                    summary.footprint = Some(footprint.clone());
                    self.keep(footprint);
                } else {
                    self.keep(
                        self.footprint
                            .clone()
                            .unwrap_or_default()
                            .with_uses_of(footprint),
                    );
                }
            }
            (Ok(None), Some(model)) => {
                let found = self
                    .examiner
                    .compare(&files.config, files.site(), &model, watch);
                failures.extend(self.examiner.fault());
                (report.model, report.differences) = match self.examiner.is_reliable() {
                    true => (Some(model.host.clone()), found),
                    false => (last.model, last.differences),
                };
                summary.spares = model.spares(files.site());
                self.keep(model);
            }
            (record, _) => {
                failures.extend(record.err().map(|error| error.to_string()));
                (report.model, report.differences) = (last.model, last.differences);
            }
        }
        self.has_surveyed = runs_here;
        used.retain(|edit| summary.edits.contains(edit));
        let saved = self
            .footprint
            .iter()
            .filter(|_| self.is_unsaved)
            .try_for_each(|footprint| footprint.save(&files.node));
        self.is_unsaved = saved.is_err();
        let published = summary
            .publish(&files.node)
            .map(|stamp| report.stamp = Some(stamp));
        let written = published
            .and(saved)
            .and(edits::settle_these(files.site(), &used));
        failures.extend(
            written
                .err()
                .map(|error| format!("cannot record the service's files: {error}")),
        );
        self.failed_turns = if failures.is_empty() {
            0
        } else {
            self.failed_turns.saturating_add(1)
        };
        let lasting = failures
            .iter()
            .filter(|_| self.failed_turns > QUIET_FAILURES);
        report
            .findings
            .extend(lasting.map(|why| notice(format!("{} {why}", files.node.name), "")));
        files.post(|board| board.of_surveyor = report);
        match self.failed_turns {
            0 => IDLE_PERIOD,
            count => RETRY_PERIOD * count.min(12),
        }
    }

    /// Reads the summaries that have changed, and returns the failures.
    fn fetch(&mut self, files: &Files) -> Vec<String> {
        let (stamps, mut failures) = (lock(&files.board).stamps.clone(), Vec::new());
        self.peers.retain(|name, _| stamps.contains_key(name));
        for (name, stamp) in stamps {
            if self
                .peers
                .get(&name)
                .is_none_or(|(known, _)| *known != stamp)
            {
                match Summary::fetch(&files.config, &files.node, &name, stamp) {
                    Ok(summary) => drop(self.peers.insert(name, (stamp, summary))),
                    Err(why) => failures.push(format!(
                        "cannot compare its files with those of {name}: {why}"
                    )),
                }
            }
        }
        failures
    }

    fn keep(&mut self, footprint: Footprint) {
        self.is_unsaved |= self.footprint.as_ref() != Some(&footprint);
        self.footprint = Some(footprint);
    }

    fn update_footprint(
        &mut self,
        files: &Files,
        site: Site<'_>,
        watch: &PathWatch,
        notices: &mut Vec<Problem>,
    ) -> Footprint {
        let last = self
            .footprint
            .get_or_insert_with(|| Footprint::load(site.node).unwrap_or_default());
        let brief = std::mem::take(&mut lock(&files.inbox).sightings);
        let footprint = self.examiner.survey(site, last, brief, watch);
        let (host, mut inbox) = (&site.node.name, lock(&files.inbox));
        inbox.members.set_accounts(&footprint);
        notices.extend(inbox.blindness().map(|why| {
            let text =
                format!("{host} may miss files that the service opens only briefly, because {why}");
            notice(
                text,
                "add those that you know with replctl files compare PATH",
            )
        }));
        notices.extend(footprint.is_cut.then(|| {
            let text = format!("the service uses more local files on {host} than can be compared");
            notice(
                text,
                "find their directory with replctl files, and replicate it or make it local",
            )
        }));
        footprint
    }
}
