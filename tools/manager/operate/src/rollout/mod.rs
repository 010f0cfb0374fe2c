//! `replctl adjust --all` and the verbs that change a file's class: check a config on every host, and
//! then install and apply it.
//!
//! The other hosts run only a shell and documented verbs, so they may still have the last release.
//! Each run makes its [`plan`] from the state in which it finds the hosts, and so continues an
//! interrupted one.

mod apply;
mod by_hand;
mod companions;
mod edits;
mod facts;
mod observe;
mod outcome;
mod plan;
mod remote_file;
mod request;
mod rescue;
mod step;

use std::path::PathBuf;

use repl_base::Failure;
use repl_base::nodes::queries::has_missed_revert;
use repl_base::procedure::{self, Confirm, Lock, Plan, Procedure, Process, refused};
use repl_base::ui::output::{print, to_json};
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::identity::replctl;

pub use facts::task_path;
use observe::Hosts;
pub use outcome::{moving_hosts, print_outcome};
pub use request::{ClassChange, Request};
use step::Step;

struct Rollout<'a> {
    hosts: Hosts<'a>,
    request: &'a Request,
    /// The facts of the newest plan.
    facts: facts::Facts,
    has_begun: bool,
}

impl Procedure for Rollout<'_> {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan<Step>, Failure> {
        self.facts = self.hosts.observe(self.request)?;
        plan::plan(&self.facts, self.request).map_err(|refusal| {
            let _ = print(&refusal.shown);
            Failure::Failed(refusal.why)
        })
    }

    fn way_back(&mut self) -> Result<Plan<Step>, Failure> {
        Ok(plan::way_back(&self.hosts.tasks(), &self.next_attempt()))
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        self.has_begun = true;
        apply::apply(&self.hosts, step)
    }

    fn next_attempt(&self) -> String {
        self.request.command.clone()
    }

    fn lists_steps(&self) -> bool {
        !self.request.is_brief
    }

    fn unchecked_hosts(&self) -> Vec<String> {
        self.facts.unreached.keys().cloned().collect()
    }
}

/// Carries the request out on all hosts. Fails unless each of them has the config in the end.
pub fn run(request: &Request, me: &str, confirm: Confirm<'_>) -> Result<(), Failure> {
    let config = &request.config;
    let busy = "another replctl adjust --all is running on this host: wait for it";
    let _lock = Lock::take(&lock_path(config), busy).map_err(refused)?;
    let node = config.local_node(me)?.1;
    if has_missed_revert(config, node, &node.name) {
        return Err(refused(Failure::Failed(format!(
            "the other hosts have reverted the service, and this config would stop it: run `{} \
             protect --revert` here",
            replctl(config)
        ))));
    }
    let mut rollout = Rollout {
        hosts: Hosts::log_in(config, node).map_err(refused)?,
        request,
        facts: facts::Facts::default(),
        has_begun: false,
    };
    // Each host that stops something has its own rescue: that of `rescue`, or that of `protect`.
    let mut process = Process {
        confirm,
        rescue: None,
    };
    let result = procedure::run(&mut rollout, &mut process, request.consent);
    if request.consent == procedure::Consent::DryRun || result.is_err() && !rollout.has_begun {
        return result;
    }
    let missed = by_hand::print_copies(request, rollout.hosts.me, &rollout.facts);
    if result.is_err() || missed.is_empty() {
        return result;
    }
    Err(Failure::Failed(format!(
        "the config is not confirmed on {}: run the commands above, or {} adjust --all when ssh works",
        missed.join(" and "),
        replctl(config)
    )))
}

/// Prints the input of the planner as JSON, without the files that go with the config.
pub fn print_facts(request: &Request, me: &Node) -> Result<(), Failure> {
    let facts = Hosts::log_in(&request.config, me)?.observe(request)?;
    print(&(to_json(&facts, true)? + "\n")).map(drop)
}

fn lock_path(config: &Config) -> PathBuf {
    config.file.with_extension("lock")
}
