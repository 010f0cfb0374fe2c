//! `replctl backup --enable`: sets up the built-in backup on this host.

mod observe;
mod plan;
#[cfg(test)]
mod tests;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::send::send;
use repl_base::procedure::{self, Confirm, Consent, Plan, Procedure, Process, check_interrupt};
use repl_base::system::systemd;
use repl_base::system::tree::{cannot, rewrite};
use repl_base::system::watched::Watched;
use repl_base::ui::output::{print, to_json};
use repl_cluster::admin::backup::Storage;
use repl_cluster::admin::protocol::Request;
use repl_cluster::config::{Config, Node};
use repl_cluster::manager::node::protection::read_parts;
use repl_operate::unapplied::Unapplied;
use repl_service::backups::cause::Cause;
use repl_service::backups::restic::Repository;

use super::processes::say;
use super::{BackupArgs, storage};
use plan::{Facts, Former, Settings, Step, TABLE};

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(
    config: &Config,
    node: &Node,
    args: &BackupArgs,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let (facts, repository) = observe::facts(config, node)?;
    if args.facts {
        return print(&(to_json(&facts, true)? + "\n")).map(drop);
    }
    let mut host = Host {
        config,
        node,
        repository,
        facts,
    };
    let mut process = Process::without_rescue(confirm);
    procedure::run(&mut host, &mut process, Consent::of(args.dry_run, false))
}

struct Host<'a> {
    config: &'a Config,
    node: &'a Node,
    repository: Repository,
    /// No question delays the steps, so the host is observed once.
    facts: Facts,
}

impl Procedure for Host<'_> {
    type Step = Step;

    fn plan(&mut self) -> Result<Plan<Step>, Failure> {
        plan::plan(&self.facts)
    }

    fn way_back(&mut self) -> Result<Plan<Step>, Failure> {
        Ok(plan::way_back(&self.facts))
    }

    fn apply(&mut self, step: &Step) -> Result<(), Failure> {
        let (config, node, file) = (self.config, self.node, &self.facts.access_file);
        match step {
            Step::MakePrivate(file) => {
                std::fs::set_permissions(file, Permissions::from_mode(0o600))
                    .map_err(cannot("protect", file))
            }
            Step::Create(_) => create(&self.repository, file),
            Step::Open(_) => {
                storage::open(config, node, file, &check_interrupt)?;
                // The storage may have taken minutes, in which the config file was edited.
                Unapplied::observe(node)?.require_only(TABLE)
            }
            Step::AddTable(settings) => {
                let text = with_table(config, file, self.former(settings)?.as_ref())?;
                rewrite(&config.file, text.as_bytes()).map_err(cannot("write", &config.file))
            }
            Step::Reload => reload(node),
            Step::EnableTimer(timer) => {
                let mut systemctl = Watched::new(systemd::SYSTEMCTL, TIMEOUT);
                systemctl.command.args(["enable", "--now", timer]);
                systemctl.run(&check_interrupt).map(drop)
            }
        }
    }

    fn next_attempt(&self) -> String {
        plan::command(&self.facts)
    }
}

impl Host<'_> {
    fn former(&self, settings: &Settings) -> Result<Option<Former>, Failure> {
        if let Settings::Known(former) = settings {
            return Ok(former.clone());
        }
        let backups = observe::backups(self.config, self.node, &self.repository)?;
        backups.of_others.iter().for_each(|line| say(line));
        Ok(backups.former.inspect(|former| say(&former.line())))
    }
}

/// restic refuses to replace a repository that was only slow. A signal does not end restic here,
/// because it cannot continue half of a creation.
fn create(repository: &Repository, file: &Path) -> Result<(), Failure> {
    match repository.create(&|| Ok(())) {
        Err(why) if !Cause::Exists.is_in(&why.line()) => Err(failed!(
            "cannot create {}: {why}; check {}",
            repository.place(),
            file.display()
        )),
        _ => Ok(()),
    }
}

/// Returns the text of the config file, with a new `[backup]`.
fn with_table(config: &Config, file: &Path, former: Option<&Former>) -> Result<String, Failure> {
    let mut table = former
        .map(|former| former.table.clone())
        .unwrap_or_default();
    table.insert("restic".to_owned(), file.display().to_string().into());
    let mut parts = read_parts(config).map_err(Failure::Failed)?;
    let end = if parts.rest.contains("\r\n") {
        "\r\n"
    } else {
        "\n"
    };
    parts.rest += &format!("\n[{TABLE}]\n{table}").replace('\n', end);
    Config::parse(&config.file, &parts.text())?;
    Ok(parts.text())
}

fn reload(node: &Node) -> Result<(), Failure> {
    let request = Request::Adjust {
        dry_run: false,
        timeout_ms: TIMEOUT.as_secs() * 1000,
        discard_points: false,
        may_lose: Vec::new(),
    };
    send(node, &request)?;
    super::await_status(node, |status| status.storage == Storage::load(node));
    Ok(())
}
