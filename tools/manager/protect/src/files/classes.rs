//! `replctl files carry`, `compare` and `local`: turn the paths into an edit of the config. [`rollout`]
//! plans the steps that give this edit, and no other, to all hosts.

mod plan;

use std::path::PathBuf;

use repl_base::Failure;
use repl_base::procedure::{Confirm, Consent};
use repl_cluster::config::{Config, ConfigError};
use repl_cluster::host::shell::quoted;
use repl_cluster::tls::identity::replctl;
use repl_failover::is_set_up;
use repl_operate::rollout::{self, Request};
use repl_service::containers;
use repl_service::files::carry::proposal::{self, Proposal};
use repl_service::files::class::{self, Site, is_below};
use repl_service::files::footprint::build;
use repl_service::files::lists::{self, List};

use super::{Change, other_active};
use plan::Paths;

/// Finds the paths to carry. Their first contents are those of the active host.
fn to_carry(config: &Config, site: Site<'_>, named: &[PathBuf]) -> Result<Paths, Failure> {
    if !is_set_up(site.node) {
        let active = &other_active(config, site.node)?.name;
        return Err(usage!(
            "the files of {active} count, because it has the service: run this there"
        ));
    } else if named.is_empty() {
        let projects = containers::project_files(site.service);
        return Ok(Paths::Proposed(proposal::propose(
            site,
            &build::at_present(site),
            projects,
        )));
    }
    lists::refuse_missing(named, |path| {
        is_below(path, &site.service.carry)
            || containers::project_files(site.service).contains(path)
    })?;
    let with_kind = |path: PathBuf| match path {
        _ if class::is_job(&path) => (path, "only on the active host"),
        _ if path.is_symlink() => (path, "only the link, not its target"),
        _ => (path, ""),
    };
    Ok(Paths::Named(
        lists::to_carry(named)?.into_iter().map(with_kind).collect(),
    ))
}

fn observe(
    config: &Config,
    site: Site<'_>,
    list: List,
    named: &[PathBuf],
) -> Result<Paths, Failure> {
    if list == List::Carry {
        return to_carry(config, site, named);
    }
    let paths = named.iter().map(|path| Ok((lists::plain(path)?, "")));
    paths.collect::<Result<Proposal, _>>().map(Paths::Named)
}

fn command_line(config: &Config, list: List, named: &[PathBuf]) -> String {
    let verb = match list {
        List::Carry => "carry",
        List::Compare => "compare",
        List::Local => "local",
    };
    let paths = named
        .iter()
        .map(|path| format!(" {}", quoted(&path.to_string_lossy())));
    format!(
        "{} files {verb}{}",
        replctl(config),
        String::from_iter(paths)
    )
}

pub(super) fn change(
    config: &Config,
    site: Site<'_>,
    list: List,
    change: &Change,
    confirm: Confirm<'_>,
) -> Result<(), Failure> {
    let edit = plan::edit(site, list, observe(config, site, list, &change.paths)?)?;
    let text = Config::text(&Config::read(&config.file)?).unwrap_or_default();
    let text = edit.applied(&config.file, &text)?;
    // The usual message names a line, which the file does not have yet.
    if let Err(ConfigError::Refused { refusal, .. }) = Config::parse(&config.file, &text) {
        return Err(usage!("{refusal}"));
    }
    lists::refuse_unreadable(&Vec::from_iter(edit.seeds.keys().cloned()))?;
    let consent = Consent::of(change.dry_run, change.yes);
    let mut request = Request::new(
        &config.file,
        text,
        consent,
        command_line(config, list, &change.paths),
    )?;
    request.only = Some(edit);
    rollout::run(&request, &site.node.name, confirm)
}
