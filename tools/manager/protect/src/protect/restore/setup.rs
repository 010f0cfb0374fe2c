//! Fits the backup's service to a new host, with the checks and the choices of `protect`.

use repl_base::Failure;
use repl_cluster::admin::{Code, Problem, warnings};
use repl_cluster::manager::admin::inventory::Query;
use repl_service::hosts::Others;

use super::args::Network;
use super::facts::{Facts, Setup, old_config};
use super::observe::Work;
use super::obstacles;
use super::plan::Wanted;
use super::plan::checks::size_of;
use super::site::{self, Moves};
use super::source::Source;
use crate::protect::args::Options;
use crate::protect::gateways::{self, Routers};
use crate::protect::job::Job;
use crate::protect::{
    carried, checks, network, policy, provider, running, section, spare_path, undo_file,
};

/// Chooses the section, if this run sets up the service. Returns the changes of its addresses.
pub(super) fn choose_service(
    job: &mut Job<'_>,
    facts: &Facts,
    wanted: &Wanted,
    source: &Source,
) -> Result<Option<Moves>, Failure> {
    let (network, has_section) = (&wanted.request.network, facts.has_section);
    let is_resumed = wanted.earlier.as_ref().is_some_and(|p| p.installs);
    let installs = wanted.may_install;
    if !is_resumed {
        job.record.adds_section = !has_section;
    }
    if !installs || !job.record.adds_section {
        if *network != Network::default() && !has_section {
            return Err(usage!(
                "this host sets up no [service]: leave out the options for its network"
            ));
        }
        section::check_agrees(&options(network), &job.service, &job.node.name)?;
        if installs {
            job.use_section(job.own_section()?.unwrap_or_default())?;
        }
        return Ok(installs.then(|| site::moves_to(&source.description.config, &job.service)));
    }
    let (text, moves) = match site::section(&source.description.config, job.config, network) {
        Some(found) => found,
        None if *network == Network::default() => return Ok(None),
        None => (
            section::compose(
                job.config,
                &options(network),
                crate::protect::installed::Installed::find(&[])?,
                &[],
            )?,
            Moves::new(),
        ),
    };
    // The parser would name a missing volume without its size.
    source
        .volumes()
        .try_for_each(|volume| size_of(facts, volume).map(drop))?;
    job.use_section(text)?;
    gateways::choose(job, &network.gateway, Routers::Skip)?;
    Ok(Some(moves))
}

fn options(network: &Network) -> Options {
    let network = network.clone();
    let given = |value: Option<String>| value.filter(|value| value != "none");
    Options {
        address: network.address,
        interface: given(network.interface),
        gateway: network.gateway,
        provider: given(network.provider),
        probe: network.probe,
        ..Options::default()
    }
}

/// Runs the checks of `protect`, and chooses its settings.
pub(super) fn observe(
    job: &mut Job<'_>,
    others: &Others<'_>,
    work: &Work,
    found: &mut Vec<Problem>,
) -> Result<Setup, Failure> {
    checks::programs(job, &[])?;
    checks::directories(job)?;
    provider::check_access(&job.service)
        .map_err(|why| failed!("{why}. --provider sets another one, or none"))?;
    running::check(job)?;
    network::check(&job.service)
        .and_then(|held| match repl_failover::is_set_up(job.node) {
            true => Ok(()),
            false => network::check_routes(&held),
        })
        .and_then(|()| network::check_free(&job.service))
        .map_err(|why| failed!("{why}; --address sets another virtual address"))?;
    others.compare(&job.service, &work.fit.stats(), None)?;
    policy::choose(job, None)?;
    found.extend(network::warnings(&job.service));
    found.extend(crate::protect::local_dirs::warnings(job)?);
    found.extend(warnings(Code::NoUndo, undo_file::choose(job, None, None)?));
    // The new hosts get a spare path only if the old ones had one.
    let is_declined = !spare_path::is_in(&work.source.description.config);
    let of_spares = spare_path::choose(job, others, None, is_declined)?;
    found.extend(warnings(Code::NoSparePath, of_spares));
    let moves = work.moves.iter().map(|(old, new)| {
        format!(
            "the service moves from {old} to {new}. Asterisk's bind lines follow; change the \
             phones and trunks."
        )
    });
    let trunks = "the service will register with its trunks. The old hosts must be off.";
    found.extend(warnings(Code::Restore, moves.chain([trunks.to_owned()])));
    let not_loaded = others.inventory(job.node, &Query::default())?.not_loaded;
    let written = [job.config.file.clone(), old_config(&job.config.file)];
    Ok(Setup {
        text: job.additions() + &carried::text(job),
        units: job.note_units()?,
        directories: job.directories(),
        not_loaded: not_loaded.into_iter().flatten().collect(),
        obstacles: written
            .iter()
            .filter_map(|file| obstacles::of_file(file))
            .collect(),
    })
}
