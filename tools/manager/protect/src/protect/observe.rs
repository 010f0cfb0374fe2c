//! Collects the facts for the planners. Changes nothing but the job in memory.

use repl_base::Failure;
use repl_base::nodes::queries;
use repl_base::system::systemd::unit_is;
use repl_cluster::admin::Role;
use repl_cluster::admin::client::status_of;
use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_cluster::manager::admin::service::{Phase, ServiceReport};
use repl_cluster::manager::node::protection::read_parts;
use repl_cluster::tls::identity::replctl;
use repl_service::hosts::{Host, Others};
use repl_service::local;

use super::args::ProtectArgs;
use super::facts::{Facts, Order, Peer, Service, Supervisor, Survey};
use super::job::Job;
use super::plan::{self, Route};
use super::record::Record;
use super::reload::{self, Edit};
use super::{first, freeswitch, join, undo, units, volume};

/// Returns the facts for a plan, and gives the job the section and the settings of that plan.
pub(super) fn for_plan(job: &mut Job<'_>, args: &ProtectArgs) -> Result<Facts, Failure> {
    if let Some(section) = job
        .own_section()?
        .filter(|_| job.record.step != Stage::Restoring)
    {
        job.use_section(section)?;
    }
    let others = Others::ask(job.config, job.node);
    let mut facts = state(job, &others)?;
    match plan::route(&facts, &args.request())? {
        Route::First => facts.survey = first::survey(job, &others, &facts, args)?,
        Route::Settle => {
            first::check_options(job, args)?;
            facts.survey.units = job.note_units()?;
            facts.survey.warnings = local::warnings(job.config, job.node, &job.node.name);
        }
        Route::RecoverCalls => {
            first::check_options(job, args)?;
            facts.survey = Survey {
                summary: freeswitch::recovery_summary(job)?,
                ..reload::survey(job, Edit::Section)?
            };
        }
        Route::Join(index) => join::survey(job, &others, &others.hosts[index], &mut facts, args)?,
        Route::NothingToRevert => {}
        route @ (Route::Leave | Route::Abandon | Route::Return | Route::FinishReturn) => {
            facts.survey = undo::survey(job, route)?;
        }
    }
    // The survey may have chosen another section.
    for (peer, host) in facts.peers.iter_mut().zip(&others.hosts) {
        peer.has_same_section = has_same_section(job, host);
    }
    Ok(facts)
}

/// Returns the facts for the way back, and gives the job the durable record.
pub(super) fn for_way_back(job: &mut Job<'_>) -> Result<Facts, Failure> {
    job.record = Record::load(job.node)?;
    // A config that was broken during the run must not keep the service stopped.
    if job.service == Default::default()
        && !matches!(
            job.record.step,
            Stage::Idle | Stage::Protected | Stage::Restoring
        )
    {
        job.use_section(job.record.section.clone())?;
    }
    state(job, &Others::ask(job.config, job.node))
}

fn has_same_section(job: &Job<'_>, host: &Host<'_>) -> bool {
    host.section.lines().eq(job.record.section.lines())
}

fn service(report: Option<&ServiceReport>) -> Service {
    report.map_or(Service::Unsupervised, |report| match report.phase {
        Phase::Running => Service::Running,
        Phase::Starting if report.failure.is_none() => Service::Starting,
        _ => Service::Down,
    })
}

fn state(job: &Job<'_>, others: &Others<'_>) -> Result<Facts, Failure> {
    // The job's record has the choices of an earlier plan, and its config is from before the run.
    let record = Record::load(job.node)?;
    let has_section = read_parts(job.config).map_or(job.config.service.is_some(), |parts| {
        !parts.section.is_empty()
    });
    let (status, report, unit) = (status_of(job.node).ok(), job.report(), &job.failover_unit);
    let own = service(report.as_ref());
    let peer = |host: &Host<'_>| Peer {
        name: host.node.name.clone(),
        stage: host.step,
        is_primary: host.is_primary,
        service: service(host.report.as_ref()),
        has_section: !host.section.is_empty(),
        has_same_section: has_same_section(job, host),
    };
    Ok(Facts {
        me: job.node.name.clone(),
        replctl: replctl(job.config),
        config_file: job.config.file.clone(),
        is_nested: repl_base::nodes::ssh::is_nested(),
        progress: record.progress(),
        milestone: record.milestone,
        has_published: !record.copies.is_empty(),
        has_section,
        is_primary: status
            .as_ref()
            .is_some_and(|status| status.role == Role::Primary),
        has_quorum: status.is_some_and(|status| status.quorum != Some(false)),
        order: match queries::service_view(job.node).and_then(|view| view.orders) {
            Some(orders) if orders.maintenance.is_on => Some(Order::Maintenance),
            Some(orders) if orders.stopped.is_on => Some(Order::Stop),
            _ => None,
        },
        supervisor: Supervisor {
            unit: unit.clone(),
            is_enabled: unit_is("is-enabled", unit)?,
            is_in_use: units::is_in_use(unit)?,
            service: own,
            serves_all: has_section && own == Service::Running && volume::is_all_bound(job),
            recovers_calls: job
                .config
                .service
                .iter()
                .any(|service| service.recovers_calls)
                && report.is_some_and(|report| report.recovers_calls == Some(true)),
        },
        peers: others.hosts.iter().map(peer).collect(),
        silent: others.silent.clone(),
        unfinished: others.refuse_unfinished().err().map(|why| why.to_string()),
        has_missed_revert: has_section
            && others.hosts.iter().all(|host| !peer(host).has_section)
            && queries::has_missed_revert(job.config, job.node, &job.node.name),
        survey: Survey::default(),
    })
}
