//! `replctl restore`: takes a backup to a running service.
//!
//! It is `protect` with another source of the files, and shares that command's lock, record and
//! checks. The [`source`] is downloaded and checked before the first change. [`observe`] collects the
//! [`facts`], [`plan`] decides, and [`apply`] acts. [`volumes`] keeps a half-restored service stopped.

mod apply;
mod args;
mod damage;
mod destination;
mod facts;
mod host;
mod observe;
mod plan;
mod progress;
mod salvage;
mod settings;
mod setup;
mod site;
mod source;
mod step;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::procedure::{self, Confirm, Consent, Procedure, Process, Rescue, refused};
use repl_base::system::tree::cannot;
use repl_cluster::admin::client::status_of;
use repl_cluster::config::backup::Method;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::node::protection::lock_path;
use repl_service::backups::choice::{Reader, Refusal};
use repl_service::backups::restic::default_file;
use repl_service::backups::snapshot::Origin;
use repl_service::hosts::Others;

use super::job::{Job, say};
use super::record::Record;
use super::{obstacles, warn};
use args::Request;
pub use args::RestoreArgs;
use facts::{Backup, Facts};
use observe::Work;
use plan::{Caller, Course, Goal, Plan, Wanted};
pub(super) use progress::Progress;
use settings::OnlySettings;
use source::{Listing, Purpose};
use step::Step;
use volumes::Target;

/// A restore on the real hosts.
struct Restore<'a> {
    job: Job<'a>,
    goal: Goal,
    caller: Caller,
    work: Option<Work>,
    /// The attached volumes, by name.
    targets: BTreeMap<String, Target>,
}

impl<'a> Restore<'a> {
    /// Drops all choices that are not recorded, and observes the cluster.
    fn observe(&mut self) -> Result<(Facts, Others<'a>), Failure> {
        let job = &mut self.job;
        job.record = Record::load(job.node)?;
        job.service = job.config.service.clone().unwrap_or_default();
        let others = Others::ask(job.config, job.node);
        Ok((observe::cluster(job, &others)?, others))
    }

    fn open_backup(
        &mut self,
        facts: &Facts,
        others: &Others<'_>,
        wanted: &Wanted,
    ) -> Result<Backup, Failure> {
        self.job.record.restore.clone_from(&wanted.earlier);
        let (backup, work) = observe::backup(&mut self.job, others, facts, wanted)?;
        self.work = Some(work);
        Ok(backup)
    }

    fn print_facts(&mut self) -> Result<(), Failure> {
        let (facts, others) = self.observe()?;
        let backup = match plan::course(&facts, &self.goal)? {
            Course::Ready(_) => None,
            Course::Needs(wanted) => Some(self.open_backup(&facts, &others, &wanted)?),
        };
        let json = serde_json::to_string_pretty(&(facts, backup));
        say(&json.map_err(|error| failed!("cannot print the facts: {error}"))?);
        Ok(())
    }
}

impl Procedure for Restore<'_> {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan, Failure> {
        let (facts, others) = self.observe()?;
        match plan::course(&facts, &self.goal)? {
            Course::Ready(plan) => Ok(plan),
            Course::Needs(wanted) => {
                let backup = self.open_backup(&facts, &others, &wanted)?;
                plan::restore(&facts, &wanted, &backup)
            }
        }
    }

    fn way_back(&mut self) -> Result<Plan, Failure> {
        let (facts, _) = self.observe()?;
        if facts.progress.as_ref().is_some_and(|p| p.is_switching) {
            self.job.use_section(self.job.record.section.clone())?;
        }
        Ok(plan::way_back(&facts, self.caller))
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        apply::apply(self, &step.action)
    }

    fn next_attempt(&self) -> String {
        self.job.command(match self.goal {
            Goal::Restore(_) => "restore",
            Goal::Abandon => "restore --abandon",
        })
    }
}

fn access_file(request: &Request, config_file: &Path, config: Option<&Config>) -> PathBuf {
    let backup = config.and_then(|config| config.nodes.iter().find_map(Node::backup));
    match (&request.from, backup.map(|backup| &backup.method)) {
        (Some(file), _) | (None, Some(Method::Restic { file, .. })) => file.clone(),
        _ => default_file(config_file),
    }
}

impl RestoreArgs {
    /// Whether the command writes to the volumes. The other modes work without a config.
    pub fn needs_cluster(&self) -> bool {
        !self.list && !self.only_settings && self.to.is_none()
    }
}

/// Runs `--list`, `--to` or `--only-settings`. `confirm` gets the resource and the effect.
pub fn run_locally(
    config_file: &Path,
    node_name: Option<&str>,
    args: &RestoreArgs,
    confirm: fn(&str, &str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let config = config_file
        .exists()
        .then(|| Config::load(config_file))
        .transpose()?;
    let request = &args.request;
    let listing = Listing::read(&access_file(request, config_file, config.as_ref()))?;
    let resource = config.as_ref().map(|config| config.resource.as_str());
    let node = config
        .as_ref()
        .zip(node_name)
        .and_then(|(config, name)| config.local_node(name).ok());
    let origin = node.and_then(|(_, node)| Origin::of(node).ok());
    let reader = Reader { resource, origin };
    if args.list {
        say(&listing.text(&reader));
    }
    let purpose = args
        .to
        .as_ref()
        .map_or(Purpose::Restore, |_| Purpose::Trial);
    let source = match listing.select(&reader, request.at.as_deref(), &request.volume, purpose) {
        Err(Refusal::Doubt(why)) if args.list => {
            warn(&[why]);
            return Ok(());
        }
        selected => selected?,
    };
    warn(&source.warnings);
    say(source.text().trim_end());
    if let Some(dir) = &args.to {
        let dir = std::path::absolute(dir).map_err(cannot("use", dir))?;
        source.check_room(&dir, 0, "choose another place")?;
        destination::with_trial(&dir, |dir| source.download(dir, &|| Ok(())))?;
        let totals = match source.snapshot.is_described() {
            true => ", and no file of the volumes is missing",
            false => ". A script has made this backup, so missing files would not show",
        };
        say(&format!(
            "\nEach file in {} matches its checksum{totals}.",
            dir.display()
        ));
    } else if args.only_settings {
        say("");
        let mut command = OnlySettings {
            backup: &source.description,
            config_file,
            planned: Vec::new(),
        };
        let mut process = Process {
            confirm: &|risks| confirm(resource.unwrap_or(&source.snapshot.hostname), risks),
            rescue: None,
        };
        procedure::run(
            &mut command,
            &mut process,
            Consent::of(args.dry_run, args.yes),
        )?;
    }
    Ok(())
}

/// Restores to the volumes, or abandons that.
pub fn run(
    config: &Config,
    node: &Node,
    args: &RestoreArgs,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    if node.role == NodeRole::Witness {
        return Err(usage!(
            "{} is a witness: run restore on a data host",
            node.name
        ));
    }
    status_of(node)?;
    let mut restore = Restore {
        job: Job::open_anywhere(config, node).map_err(refused)?,
        goal: match args.abandon {
            true => Goal::Abandon,
            false => Goal::Restore(Box::new(args.request.clone())),
        },
        caller: if args.rescue {
            Caller::Rescue
        } else {
            Caller::Command
        },
        work: None,
        targets: BTreeMap::new(),
    };
    let rescue = Rescue::of_verb(config, node, "restore", &lock_path(node));
    let mut process = Process { confirm, rescue };
    if args.facts {
        restore.print_facts()
    } else if args.rescue {
        procedure::go_back(&mut restore, &mut process).map(|state| say(&state))
    } else {
        procedure::run(
            &mut restore,
            &mut process,
            Consent::of(args.dry_run, args.yes),
        )
    }
}
