//! Passes each change of a carried file to the volume, and lists this host's unused edits.

use std::time::{Duration, Instant};

use repl_base::system::mutex::lock;
use repl_cluster::admin::Problem;
use repl_cluster::admin::Severity;
use repl_cluster::host::path_watch::PathWatch;
use repl_service::files::carry::{self, Pass};
use repl_service::files::class::Site;
use repl_service::files::edits::{self, Edit, Outline};
use repl_service::files::footprint::Footprint;
use repl_service::systems::bound_directories;

use super::{Files, IDLE_PERIOD, RETRY_PERIOD, Record, Upgrade, Volumes};

/// How long an operator may take to replace the second half of a pair.
const PASSING_TIME: Duration = Duration::from_secs(120);
const RETRY_PERIOD_MAX: Duration = Duration::from_secs(30);
const FAULTS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Carrier {
    faulty_since: Option<Instant>,
    upgrade: Upgrade,
    has_listed: bool,
    edits: Vec<Outline>,
}

impl Carrier {
    pub(super) fn turn(&mut self, files: &Files, watch: &PathWatch) -> Duration {
        let mut faults = carry_changes(files, watch);
        // A failed installation changes its directory, which must not cause the next attempt at once.
        if faults
            .iter()
            .any(|fault| fault.severity != Severity::Notice)
        {
            (0..100).find(|_| !watch.wait(Duration::ZERO, None));
        }
        let mut limit = IDLE_PERIOD;
        if self.has_listed && self.upgrade.is_awaited() {
            limit = Upgrade::PERIOD;
        } else if let Err(error) = self.list_edits(files, watch) {
            faults.push(carry::fault(format!("edits cannot be looked for: {error}")));
        }
        self.faulty_since =
            (!faults.is_empty()).then(|| self.faulty_since.unwrap_or_else(Instant::now));
        let (host, lasted) = (
            &files.node.name,
            self.faulty_since.map(|since| since.elapsed()),
        );
        let describe = |fault: &Problem| {
            let severity = match lasted < Some(PASSING_TIME) {
                true => fault.severity,
                false => Severity::Degraded,
            };
            let remedy = format!("repair that on {host}; it is tried again by itself");
            Problem::new(fault.code, severity, format!("on {host}, {}", fault.text)).fix(remedy)
        };
        let mut findings = Vec::from_iter(faults.iter().take(FAULTS_MAX).map(describe));
        findings.extend(edits::finding(&files.config, host, &self.edits));
        files.post(|board| {
            board.of_carrier = findings;
            if std::mem::replace(&mut board.edits, self.edits.clone()) != self.edits {
                files.footprint_worker.wake();
            }
        });
        lasted.map_or(limit, |lasted| {
            limit.min(lasted.clamp(RETRY_PERIOD, RETRY_PERIOD_MAX))
        })
    }

    fn list_edits(&mut self, files: &Files, watch: &PathWatch) -> std::io::Result<()> {
        let mut service = files.declared.clone();
        match Record::load(&files.node.run_dir)? {
            // A start or a stop must not wait for this, and changes the mounts.
            Some(record) if !record.is_running => return Ok(()),
            // A directory that waits for `protect` is still in use.
            Some(record) => service.mounts.iter_mut().for_each(|mount| {
                mount
                    .directories
                    .retain(|dir| bound_directories(&record.declared).any(|bound| bound == dir));
            }),
            None => {}
        }
        let found = edits::list(
            Site {
                service: &service,
                ..files.site()
            },
            Some(watch),
        )?;
        self.has_listed = true;
        self.edits = found.iter().map(Edit::outline).collect();
        Ok(())
    }
}

/// A standby cannot read the volume, so the footprint shows which of its files are the service's.
fn note_shared(site: Site<'_>, pass: &mut Pass, watch: &PathWatch) {
    if pass.has_unshared() {
        watch.add_file(&Footprint::path(site.node));
        if let Some(model) = Footprint::load(site.node).filter(|model| model.host != site.node.name)
        {
            pass.note_shared(|path| model.has_carried(site, path) == Some(true));
        }
    }
}

fn carry_changes(files: &Files, watch: &PathWatch) -> Vec<Problem> {
    if !carry::is_in_use(&files.node, &files.declared.carry) {
        return Vec::new();
    }
    let is_relieved = lock(&files.board).active.is_some();
    // The record is read within the pass, so that no start or stop comes between the two.
    let passed = files.pass(Some(watch), |pass| {
        match Record::load(&files.node.run_dir)? {
            Some(record) if record.is_ready => {
                let volumes = Volumes::of(&record);
                pass.serve_running(&volumes.store()?, &volumes.run)
            }
            Some(_) => Ok(()),
            None => {
                note_shared(files.site(), pass, watch);
                pass.stand_by(is_relieved)
            }
        }
    });
    passed.unwrap_or_else(|error| {
        vec![carry::fault(format!(
            "the carried files cannot be copied: {error}"
        ))]
    })
}
