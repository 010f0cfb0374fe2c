//! `replctl files edits`, `take` and `drop`.

mod active;
mod plan;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::procedure::{self, Confirm, Consent, Plan, Procedure, Process};
use repl_base::text::{line, lines};
use repl_base::ui::output::{print, say, to_json};
use repl_cluster::config::Config;
use repl_service::files::class::{Site, is_job};
use repl_service::files::{edits, lists};

use active::Active;
pub(super) use active::receive;
pub(super) use plan::Request;
use plan::{Facts, Found, Step};

#[derive(Debug, clap::Args)]
pub(super) struct Preview {
    /// Check and list the steps, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Print the planner's input, for its tests
    #[arg(long, hide = true)]
    facts: bool,
}

fn failed(error: io::Error) -> Failure {
    failed!("cannot process the edits: {error}")
}

/// Returns each path as it was typed, and without links.
fn spellings(paths: &[PathBuf]) -> Result<Vec<PathBuf>, Failure> {
    paths
        .iter()
        .flat_map(|path| [Ok(path.clone()), lists::plain(path)])
        .collect()
}

pub(super) fn show(site: Site<'_>) -> Result<(), Failure> {
    let all = edits::list(site, None).map_err(failed)?;
    for edit in &all {
        let changed = edit.text().map_err(failed)?.replace("\r\n", "\n");
        print(&format!(
            "{}\n{}\n",
            line(edit.path.display()),
            lines(&changed)
        ))?;
    }
    match all.is_empty() {
        true => say(&plan::none_unused(&site.node.name, "")),
        false => say("Next: replctl files take PATH, or replctl files drop PATH."),
    }
    Ok(())
}

/// Runs `take` or `drop`.
pub(super) fn run(
    config: &Config,
    site: Site<'_>,
    request: Request,
    paths: &[PathBuf],
    preview: &Preview,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let mut active = Active::new(config, site);
    let facts = observe(site, &mut active, request, &spellings(paths)?)?;
    if preview.facts {
        return print(&(to_json(&facts, true)? + "\n")).map(drop);
    }
    let mut hosts = Hosts {
        site,
        active,
        request,
        facts: &facts,
    };
    let mut process = Process::without_rescue(confirm);
    let consent = Consent::of(preview.dry_run, false);
    procedure::run(&mut hosts, &mut process, consent)?;
    plan::require_all(&facts)
}

fn observe(
    site: Site<'_>,
    active: &mut Active<'_>,
    request: Request,
    paths: &[PathBuf],
) -> Result<Facts, Failure> {
    let mut found = Vec::new();
    for id in edits::below(site, paths).map_err(failed)? {
        let answer = match request {
            Request::Drop => None,
            Request::Take { is_whole } => match edits::find(site, &id).map_err(failed)? {
                Some(edit) => Some(active.ask(&edit, is_whole)?),
                None => continue,
            },
        };
        found.push(Found { id, answer });
    }
    // A standby lacks its jobs.
    let is_missing = |path: &&PathBuf| path.symlink_metadata().is_err() && !is_job(path);
    Ok(Facts {
        host: site.node.name.clone(),
        missing: paths.iter().find(is_missing).cloned(),
        edits: found,
    })
}

struct Hosts<'a> {
    site: Site<'a>,
    active: Active<'a>,
    request: Request,
    /// No question delays the steps, so the hosts are observed once.
    facts: &'a Facts,
}

impl Procedure for Hosts<'_> {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan<Step>, Failure> {
        plan::plan(self.facts, self.request)
    }

    fn way_back(&mut self) -> Result<Plan<Step>, Failure> {
        Ok(plan::way_back())
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        let site = self.site;
        match step {
            Step::Give { id, is_whole } => match edits::find(site, id).map_err(failed)? {
                Some(edit) => self.active.give(&edit, *is_whole),
                None => require_settled(site, &id.path),
            },
            Step::Settle(id) => edits::settle(site, std::slice::from_ref(id))
                .map(drop)
                .map_err(failed),
            Step::Drop(ids) => edits::settle(site, ids).map(drop).map_err(failed),
        }
    }

    fn next_attempt(&self) -> String {
        "replctl files edits".to_owned()
    }
}

/// A planned edit is gone if the file has changed again, or if the supervisor has found it in use.
fn require_settled(site: Site<'_>, path: &Path) -> Result<(), Failure> {
    match edits::below(site, &[path.to_owned()]).map_err(failed)?[..] {
        [] => Ok(()),
        _ => Err(Failure::Failed(plan::not_taken(
            path,
            "it has just changed again",
        ))),
    }
}
