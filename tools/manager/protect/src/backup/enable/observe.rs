//! Gathers the facts for `backup --enable`. Changes nothing.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::procedure::check_interrupt;
use repl_base::system::tree::cannot;
use repl_base::system::{programs, systemd};
use repl_cluster::config::backup::Method;
use repl_cluster::config::{Config, Node};
use repl_cluster::tls::identity::replctl;
use repl_operate::unapplied::Unapplied;
use repl_service::backups::choice::Reader;
use repl_service::backups::description::Description;
use repl_service::backups::restic::{Repository, default_file};
use repl_service::backups::snapshot::{Origin, Snapshot};
use repl_service::files::carry::require_replaceable;
use repl_volume::undo::local;
use toml::Value;

use super::plan::{Backups, ConfigFile, Facts, Former, TABLE, Timer};
use super::with_table;
use crate::backup::adopt;

/// A current restic retries for minutes if the bucket does not exist yet.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn facts(config: &Config, node: &Node) -> Result<(Facts, Repository), Failure> {
    let file = access_file(config, node)?;
    local::open_marks(config, node)?;
    programs::require(&repl_service::backups::MOUNT_PROGRAMS)?;
    let repository = Repository::from_file(&file)?;
    repository.refuse_relative_paths()?;
    let unapplied = Unapplied::observe(node)?;
    let backups = opens_at_once(&repository)
        .then(|| backups(config, node, &repository))
        .transpose()?;
    let former = backups.as_ref().and_then(|all| all.former.as_ref());
    let facts = Facts {
        replctl: replctl(config),
        restic_version: repository.version(&check_interrupt)?,
        config_file: config_file(config, node, &file, former),
        unapplied,
        access_mode: file.metadata().map_err(cannot("read", &file))?.mode() & 0o7777,
        access_file: file,
        place: repository.place(),
        needs: repository.needs(),
        backups,
        timer: systemd::backup_timer(config).map(timer),
    };
    Ok((facts, repository))
}

fn access_file(config: &Config, node: &Node) -> Result<PathBuf, Failure> {
    match node.backup().map(|backup| &backup.method) {
        Some(Method::Restic { file, .. }) => Ok(file.clone()),
        Some(Method::Command { .. }) => Err(failed!(
            "[backup] has a command of your own: to replace it, first remove that table from {}",
            config.file.display()
        )),
        None => std::path::absolute(&config.file)
            .map(|file| default_file(&file))
            .map_err(cannot("find", &config.file)),
    }
}

fn config_file(config: &Config, node: &Node, file: &Path, former: Option<&Former>) -> ConfigFile {
    if node.backup().is_some() {
        return ConfigFile::HasTable;
    }
    let writable = config
        .file
        .canonicalize()
        .and_then(|real| require_replaceable(&real));
    match with_table(config, file, former).and(writable.map_err(cannot("write", &config.file))) {
        Ok(()) => ConfigFile::LacksTable,
        Err(why) => ConfigFile::Unwritable(why.line()),
    }
}

fn timer(unit: String) -> Timer {
    let load_state = systemd::value(systemd::Property::LoadState, &unit).ok();
    Timer { unit, load_state }
}

fn opens_at_once(repository: &Repository) -> bool {
    let began = Instant::now();
    let stop = || match began.elapsed() < FIRST_ANSWER_TIMEOUT {
        true => Ok(()),
        false => Err(failed!("no answer")),
    };
    repository.open(&stop).is_ok()
}

pub(super) fn backups(
    config: &Config,
    node: &Node,
    repository: &Repository,
) -> Result<Backups, Failure> {
    let reader = Reader {
        resource: Some(&config.resource),
        origin: Origin::of(node).ok(),
    };
    let mut all = repository.snapshots(&check_interrupt)?;
    all.retain(Snapshot::is_described);
    let own = all
        .iter()
        .filter(|s| reader.owns(s))
        .max_by_key(|s| s.number());
    let last = own.or_else(|| Some(reader.choose(&all, None).ok()?.snapshot));
    let needed = last.filter(|_| node.backup().is_none());
    Ok(Backups {
        of_others: adopt::name_others(config, reader.origin.as_ref(), &all),
        former: needed.map(|last| former(repository, last)).transpose()?,
    })
}

fn former(repository: &Repository, last: &Snapshot) -> Result<Former, Failure> {
    let id = last.short_id.clone();
    let found = Description::fetch(repository, last, &check_interrupt).map_err(|why| {
        failed!(
            "cannot read the settings in backup {id}: {why}; add [backup] with the key restic to \
             the config yourself, and repeat the command"
        )
    })?;
    let table = found.config.get(TABLE).and_then(Value::as_table);
    Ok(Former {
        id,
        table: table.cloned().unwrap_or_default(),
    })
}
