//! `replctl protect`: moves an installed phone system to the replicated disk, and back.
//!
//! The command is the same on every host. [`observe`] collects the [`facts`], [`plan`] turns them
//! into [`step`]s without I/O, and [`apply`] carries out each one. The [`record`] says whether the
//! local directories or the volumes have the newest data, and so chooses the way back.

mod apply;
mod args;
mod brief;
mod by_hand;
mod carried;
mod checks;
mod containers;
mod database_files;
mod dependents;
mod facts;
mod first;
mod freeswitch;
mod gateways;
mod installed;
mod job;
mod join;
mod kept;
mod left_behind;
mod local_dirs;
mod network;
mod observe;
mod obstacles;
mod plan;
mod policy;
mod probe_endpoint;
mod provider;
mod record;
mod reload;
pub mod restore;
mod running;
mod section;
mod spare_path;
mod step;
mod transfer;
mod undo;
mod undo_file;
mod units;
mod volume;

use repl_base::Failure;
use repl_base::procedure::{self, Consent, Procedure, Process, Rescue, refused, unchanged};
use repl_base::ui::output::to_json;
use repl_cluster::admin::client::status_of;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::node::protection::lock_path;
use repl_cluster::node::pacemaker;

pub use args::ProtectArgs;
use facts::Milestone;
use job::{Job, say};
use plan::Plan;
use step::Step;

/// Runs `replctl protect`. `confirm` asks the operator to accept an effect.
pub fn run(
    config: &Config,
    node: &Node,
    args: &ProtectArgs,
    confirm: &dyn Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let is_scripted = config.failover.is_some() && config.service.is_none();
    if node.role == NodeRole::Witness {
        let name = &node.name;
        return Err(usage!(
            "{name} is a witness: run protect on the data hosts only"
        ));
    } else if args.rescue && (is_scripted || pacemaker::manages(node)) {
        say("Another manager has the service by now, so nothing is taken back.");
        return Ok(());
    } else if is_scripted {
        return Err(unchanged(
            "[failover] runs a unit or command already: remove that table first",
        ));
    } else if pacemaker::manages(node) {
        return Err(unchanged(
            "Pacemaker manages this node: add the service there instead",
        ));
    } else if !args.undo && !args.rescue {
        status_of(node)?;
    }
    let mut job = Job::open(config, node).map_err(refused)?;
    job.awaits_idle = !args.now;
    let mut command = Protect {
        job,
        args,
        has_work: false,
    };
    let rescue = Rescue::of_verb(config, node, "protect", &lock_path(node));
    let mut process = Process { confirm, rescue };
    if args.rescue {
        match procedure::go_back(&mut command, &mut process) {
            // Each further attempt would promote the node and mount its volumes, beside the operator.
            Err(why) if command.job.record.milestone == Milestone::Back => say(&format!(
                "The service is back, but the clean-up has failed: {why}. Fix that, and run `{}`",
                command.job.command("protect --revert")
            )),
            result => say(&result?),
        }
    } else if args.facts {
        say(to_json(&observe::for_plan(&mut command.job, args)?, true)?.trim_end());
    } else {
        procedure::run(
            &mut command,
            &mut process,
            Consent::of(args.dry_run, args.yes),
        )?;
        // The warnings of a plan have the audit's findings already.
        if !(args.dry_run && command.has_work) {
            running::report(&command.job, args);
        }
    }
    Ok(())
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        say(&format!("Warning: {warning}\n"));
    }
}

/// The command on a real host.
struct Protect<'a> {
    job: Job<'a>,
    args: &'a ProtectArgs,
    /// Whether the last plan has listed steps.
    has_work: bool,
}

impl Procedure for Protect<'_> {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan, Failure> {
        let facts = observe::for_plan(&mut self.job, self.args)?;
        let plan = plan::plan(&facts, &self.args.request())?;
        self.has_work = !plan.lines().is_empty();
        Ok(plan)
    }

    fn way_back(&mut self) -> Result<Plan, Failure> {
        self.job.awaits_idle = false;
        let facts = observe::for_way_back(&mut self.job)?;
        Ok(plan::way_back(&facts, &self.next_attempt()))
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        apply::apply(&mut self.job, &step.change)
    }

    fn lists_steps(&self) -> bool {
        !self.args.is_brief()
    }

    fn next_attempt(&self) -> String {
        self.job.command(match self.job.record.step.continuation() {
            _ if self.args.undo => "protect --revert",
            Some(verb) => verb,
            None if self.args.options.recover_calls => "protect --recover-calls",
            None => "protect",
        })
    }
}
