//! Opens the repository of the built-in backup, and compares it with those of the other hosts.

use std::time::{Duration, Instant};

use nbd_server::config::{Config, Node};
use nbd_server::internal::backup::{Method, ResultFile};
use nbd_server::tls::identity::replctl;
use repl_base::Failure;
use repl_base::ui::explain::Code;

use super::{Line, pass, warning};
use crate::backups::restic::Repository;
use crate::backups::snapshot::{Snapshot, UNKNOWN};
use crate::backups::storage;
use crate::update_step::Step;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Also returns the step for the backups of an older version.
pub(super) fn check(config: &Config, node: &Node) -> Option<(Line, Option<Step>)> {
    let Method::Restic { file, .. } = &node.backup()?.method else {
        return None;
    };
    // The check of the programs reports a faulty file.
    let (repository, began) = (Repository::from_file(file).ok()?, Instant::now());
    let stop = || match began.elapsed() < TIMEOUT {
        true => Ok(()),
        false => Err(Failure::Failed(format!(
            "{} does not answer: check the storage",
            repository.place()
        ))),
    };
    let own = storage::inspect(config, node, &repository, &stop).map_err(|why| why.line());
    let last = ResultFile::Cluster.load(node).last;
    let all = own
        .as_ref()
        .ok()
        .and_then(|_| repository.snapshots(&stop).ok());
    Some((
        match own.and_then(|own| storage::compare(config, node, &own)) {
            Err(why) => warning("backup", Code::BackupStorage, why),
            Ok(_) if last.is_some_and(|run| run.damaged) => {
                let text = "the repository is damaged: run replctl backup --repair on the Primary";
                warning("backup", Code::BackupDamaged, text)
            }
            Ok(text) => pass("backup", text),
        },
        all.and_then(|all| adoption(config, &all)),
    ))
}

fn adoption(config: &Config, all: &[Snapshot]) -> Option<Step> {
    let mut own = all
        .iter()
        .filter(|s| s.is_described() && s.hostname == config.resource);
    own.any(|snapshot| snapshot.cluster().is_none()).then(|| {
        Step::run(
            "the backups of 0.3.0 name no cluster, so they never expire; if they are all yours",
            format!("{} backup --adopt {UNKNOWN}", replctl(config)),
        )
    })
}
