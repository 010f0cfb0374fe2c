//! Opens the repository of the built-in backup, and compares it with those of the other hosts.

use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::ui::explain::Code;
use repl_check::{Host, Outcome};
use repl_cluster::admin::Problem;
use repl_cluster::config::Node;
use repl_cluster::config::backup::Method;
use repl_cluster::node::backups::ResultFile;
use repl_service::backups::restic::Repository;
use repl_service::backups::storage;

const TIMEOUT: Duration = Duration::from_secs(20);

fn open(node: &Node) -> Option<Repository> {
    let Method::Restic { file, .. } = &node.backup()?.method else {
        return None;
    };
    // The check of the method reports a faulty file.
    Repository::from_file(file).ok()
}

fn time_limit(repository: &Repository) -> impl Fn() -> Result<(), Failure> {
    let began = Instant::now();
    move || match began.elapsed() < TIMEOUT {
        true => Ok(()),
        false => Err(Failure::Failed(format!(
            "{} does not answer: check the storage",
            repository.place()
        ))),
    }
}

pub(super) fn check(&Host { config, node, .. }: &Host<'_>) -> Option<Outcome> {
    let repository = open(node)?;
    let own = storage::inspect(config, node, &repository, &time_limit(&repository));
    let own = own.map_err(|why| why.line());
    let last = ResultFile::Cluster.load(node).last;
    Some(
        match own.and_then(|own| storage::compare(config, node, &own)) {
            Err(why) => Err(Problem::warning(Code::BackupStorage, why)),
            Ok(_) if last.is_some_and(|run| run.damaged) => {
                let problem = Problem::warning(Code::BackupDamaged, "the repository is damaged");
                Err(problem.fix("run replctl backup --repair on the Primary"))
            }
            Ok(text) => Ok(text),
        },
    )
}
