//! Checks that this host can run the service of `[service]`, and that a fault would be survived.

use repl_base::system::systemd;
use repl_check::{Host, Outcome};
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::admin::client::status_of;

use repl_cluster::manager::admin::service::Phase;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_failover as failover;
use repl_operate::outdated::{self, Remedy};
use repl_service::audit::Subject;
use repl_service::files::carry::proposal;
use repl_service::files::class::Site;
use repl_service::files::footprint::{Footprint, build};
use repl_service::protocols::asterisk::transports;
use repl_service::{backups, containers, local, systems};
use repl_volume::attach;

/// Warns of another program that lacks a change, as after a reload of `repld` alone.
pub(super) fn not_reloaded(host: &Host<'_>) -> Option<Problem> {
    let (file, node) = (host.config, host.node);
    if host.daemon.as_ref()?.config.file != file.file {
        return None;
    }
    let (program, remedy) = match outdated::supervisor(file, node) {
        Some((_, remedy)) => ("auto-failover", remedy),
        None if outdated::is_page_outdated(file, node) => ("the web page", Remedy::Reload),
        None => return None,
    };
    let seen = format!(
        "{program} has not loaded the changes in {}",
        file.file.display()
    );
    Some(Problem::warning(Code::OtherSettings, seen).fix(remedy.advice(node)))
}

/// A running service keeps its device after the kernel's client is installed.
pub(super) fn fuse(host: &Host<'_>) -> Option<Problem> {
    let (verb, why) = match attach::why_fuse() {
        Some(why) => ("would use", why.to_string()),
        None if attach::uses_fuse(host.node) => (
            "still uses",
            "it gets the kernel's client at its next start here, as in replctl drill".to_owned(),
        ),
        None => return None,
    };
    let seen = format!("the service {verb} nbdfuse, so a restart of repld would end its calls");
    Some(Problem::warning(Code::RiskyHost, seen).fix(why))
}

/// Checks that a data node has the units and networks of `[service]`. `repld` runs without them.
pub(super) fn fitness(service: &ServiceConfig) -> Vec<Outcome> {
    let mut found = failover::obstacles(service);
    found.extend(failover::missing_links(service));
    passed_unless(found, "this host has the units and networks of [service]")
}

pub(super) fn passed_unless(problems: Vec<Problem>, text: &str) -> Vec<Outcome> {
    match problems.is_empty() {
        true => vec![Ok(text.to_owned())],
        false => problems.into_iter().map(Err).collect(),
    }
}

/// Counts the calls once, if the service runs on this host.
pub(super) fn calls(host: &Host<'_>, service: &ServiceConfig) -> Option<Outcome> {
    let counter = (service.calls.as_ref()).filter(|_| nix::unistd::geteuid().is_root())?;
    let phase = status_of(host.node).ok()?.service?.phase?;
    (phase == Phase::Running).then(|| match failover::count_calls(counter) {
        Ok(count) => Ok(format!(
            "the service has {}",
            repl_base::ui::output::calls(count)
        )),
        Err(why) => {
            let remedy = "repair the service. If calls under [service] is wrong, correct it, and \
                          run replctl adjust";
            Err(Problem::warning(Code::RiskySetting, why).fix(remedy))
        }
    })
}

/// Audits the service, unless it is starting or stopping.
pub(super) fn audit(host: &Host<'_>, service: &ServiceConfig) -> Result<Vec<Outcome>, Problem> {
    let warn = |text: String| Problem::warning(Code::NotReplicated, text);
    if !nix::unistd::geteuid().is_root() {
        let seen = "the service is not audited, because only root sees all processes";
        return Err(warn(seen.into()).fix("run this with sudo"));
    }
    let Some(subject) = Subject::current(service, &host.node.run_dir).map_err(warn)? else {
        return Ok(Vec::new());
    };
    let found = subject.audit().map_err(warn)?;
    Ok(passed_unless(
        found,
        "the service uses no local data on this host",
    ))
}

/// Names the files of known kinds that are not carried.
pub(super) fn not_carried(
    &Host { node, .. }: &Host<'_>,
    service: &ServiceConfig,
) -> Option<Problem> {
    let site = Site { node, service };
    // There is no record before the first survey of `auto-failover`.
    let footprint = Footprint::load(node).unwrap_or_else(|| build::at_present(site));
    let known = proposal::propose(site, &footprint, containers::project_files(service));
    let path = known.keys().find(|path| path.exists())?;
    let seen = format!("files such as {path:?} do not follow the service");
    Some(Problem::warning(Code::NotCarried, seen).fix("see replctl files carry --dry-run"))
}

/// Names the SIP settings that do not suit the virtual addresses.
pub(super) fn transports(service: &ServiceConfig) -> Vec<Problem> {
    let addresses = Vec::from_iter(service.addresses.iter().map(|address| address.ip));
    let of_dir = |dir| transports::problems(dir, &addresses, service.sends_from_address);
    let found = systems::pjsip_directories(&service.units).flat_map(of_dir);
    found.chain(local::nat_problems(service)).collect()
}

/// Checks the settings of the service's servers, once it is known which host has the active ones.
pub(super) fn settings(&Host { config, node, .. }: &Host<'_>) -> Option<Vec<Problem>> {
    let active = status_of(node).ok()?.primary?;
    Some(local::setting_warnings(config, active == node.name))
}

/// Warns if neither a program nor a monitoring system would learn of a fault.
pub(super) fn no_alerts(host: &Host<'_>) -> Option<Problem> {
    let seen = "no alert would reach anybody, so a lost standby can go unnoticed";
    let remedy = "set command under [notify], and run replctl adjust --all";
    (host.config.notify.is_none() && host.node.metrics_listen.is_none())
        .then(|| Problem::warning(Code::NoAlerts, seen).fix(remedy))
}

pub(super) fn no_undo(host: &Host<'_>) -> Option<Problem> {
    let seen = "the service has no undo, so a deleted file is gone at once";
    let remedy = "set size under [undo], and run replctl adjust";
    (host.config.undo_file(host.node).is_none())
        .then(|| Problem::warning(Code::NoUndo, seen).fix(remedy))
}

pub(super) fn no_backup(host: &Host<'_>) -> Option<Problem> {
    if host.node.backup().is_none() {
        let seen = "the service has no backup, so its data is lost with the hosts";
        return Some(Problem::warning(Code::NoBackup, seen).fix("see replctl help backup"));
    }
    let timer = systemd::backup_timer(host.config)?;
    match systemd::unit_is("is-enabled", &timer) {
        Ok(true) => None,
        Ok(false) => Some(
            Problem::warning(Code::NoBackup, "no timer starts backups on this host")
                .fix(format!("run systemctl enable --now {timer}")),
        ),
        Err(why) => Some(Problem::unchecked(&timer, why)),
    }
}

/// Checks that `[backup]` would work if this node were Primary. `repld` runs without that.
pub(super) fn backup_method(&Host { config, node, .. }: &Host<'_>) -> Option<Outcome> {
    let method = &node.backup()?.method;
    Some(
        match (backups::check_method(method), config.undo_file(node)) {
            (Err(cause), _) => Err(Problem::warning(
                Code::NoProgram,
                format!("[backup]: {cause}"),
            )),
            (_, None) => {
                let seen = "backups fail while this node is Primary, because it has no undo file";
                let remedy = "set [undo] size, or its undo_size";
                Err(Problem::warning(Code::BackupFailed, seen).fix(remedy))
            }
            (Ok(found), _) => match backups::unmounted(config, method) {
                Some(text) => Err(Problem::warning(Code::NoBackup, text)),
                None => Ok(found),
            },
        },
    )
}
