//! The rules for the hosts' configs, and for the setup that `replctl protect` makes.

use super::{Found, Host, Pair, Unknown, differing};
use crate::admin::Problem;
use crate::admin::facts::topics::{CONFIG_FILE, ConfigFile, LOADED, NOT_ENABLED, SUPERVISOR};
use crate::admin::verdict::harm::Harm;
use crate::admin::{Advice, Code, repairs};
use crate::config::Config;
use crate::config::history::Digest;
use crate::host::shell::quoted;
use crate::manager::admin::inventory::Step;

/// Whether `replctl adjust --all` has installed `newer`, and has not reached the host with `older`.
fn supersedes(newer: &ConfigFile, older: &ConfigFile) -> bool {
    let [new, old] = [newer, older].map(|file| Digest::of_sections(&file.sections));
    new != old && newer.history.newest() == Some(new) && newer.history.covers(&older.history, old)
}

/// Returns the host that has missed a change, and the host that has that change.
fn missed_change(pair: Pair<'_>) -> Option<(&str, &str)> {
    let ((one, other), (first, second)) = (pair.get(&CONFIG_FILE).ok()?, pair.names());
    let is_second = supersedes(&one, &other).then_some((second, first));
    is_second.or(supersedes(&other, &one).then_some((first, second)))
}

/// Returns a difference of `host` that `adjust --all` mends. `better` is the host with the right
/// config, if the rule can tell. Otherwise the operator chooses.
fn unequal(
    pair: Pair<'_>,
    host: &str,
    (code, harm): (Code, Harm),
    text: String,
    better: Option<&str>,
) -> Problem {
    let source = missed_change(pair).map(|(_, newer)| newer).or(better);
    let (found, (first, second)) = (Problem::difference(host, code, harm, text), pair.names());
    let choice = |(from, to)| {
        let text = format!("if the config of {from} is the right one, apply it on all hosts");
        Advice::replctl(pair.config, from, text, "adjust --all --yes")
            .losing(format!("the edits in the config of {to}"))
    };
    let show = Advice::replctl(
        pair.config,
        first,
        "show the differences",
        "adjust --all --dry-run",
    );
    match source {
        Some(source) => found.with([repairs::adjust_all(pair.config, source)]),
        None => found
            .with([show])
            .with([(first, second), (second, first)].map(choice)),
    }
}

/// Whether both hosts have a `[service]`. Where that is unknown, this host's config decides.
pub(super) fn have_service(pair: Pair<'_>) -> bool {
    has_service(pair.config, pair.active) && has_service(pair.config, pair.standby)
}

pub(crate) fn has_service(config: &Config, host: Host<'_>) -> bool {
    host.get(&LOADED)
        .map_or(config.service.is_some(), |loaded| loaded.service.is_some())
}

pub(super) fn not_loaded(config: &Config, host: Host<'_>) -> Found {
    let (name, mut sections) = (&host.node.name, host.get(&CONFIG_FILE)?.not_loaded);
    // `auto-failover` keeps its old `[service]` if the new probe fails.
    let running = host.get(&SUPERVISOR)?.and_then(|runs| runs.probe_digest);
    let probes = host.get(&LOADED)?.service.zip(running);
    if probes.is_some_and(|(service, running)| service.probe_digest != running) {
        sections.insert("[service]".to_owned());
    }
    let sections = Vec::from_iter(sections).join(", ");
    let text = format!("{name} has not loaded its changes to {sections}");
    let found = Problem::difference(name, Code::OtherSettings, Harm::Unknown, text);
    Ok(Vec::from_iter(
        (!sections.is_empty()).then(|| found.with([repairs::adjust_all(config, name)])),
    ))
}

pub(super) fn not_enabled(config: &Config, host: Host<'_>) -> Found {
    // A host on which `auto-failover` does not run reports that itself, with the same remedy.
    if !has_service(config, host) || host.get(&SUPERVISOR)?.is_none() {
        return Ok(Vec::new());
    }
    let name = &host.node.name;
    let found =
        |unit: String| {
            let text = format!("{unit} does not start at boot on {name}");
            let command = format!("systemctl enable {}", quoted(&unit));
            Problem::difference(name, Code::NoAutoFailover, Harm::Unattended, text)
                .with([Advice::run(name, "enable it", command)])
        };
    Ok(host.get(&NOT_ENABLED)?.into_iter().map(found).collect())
}

/// Names the differences between the files that no other rule has `explained`. They are a notice,
/// unless a host has missed a change.
pub(super) fn files(pair: Pair<'_>, explained: &[&str]) -> Found {
    let ((one, other), (first, second)) = (pair.get(&CONFIG_FILE)?, pair.names());
    // `setup` names a host on which `protect` has yet to run.
    if one.storage_digest.is_some() != other.storage_digest.is_some() {
        return Ok(Vec::new());
    }
    let mut keys = differing(&one.sections, &other.sections);
    let mut inner = differing(&one.service_keys, &other.service_keys);
    inner.retain(|key| !explained.contains(key));
    let (inner, missed) = (Vec::from_iter(inner).join(", "), missed_change(pair));
    let not_loaded = &one.not_loaded | &other.not_loaded;
    let is_named = |key: &str| match key {
        "service" if inner.is_empty() => true,
        _ if explained.contains(&key) => true,
        _ if missed.is_some() => false,
        // `protect` sizes the undo file for each host's disk.
        "undo" => true,
        _ => not_loaded
            .iter()
            .any(|name| name.trim_matches(['[', ']']) == key),
    };
    keys.retain(|key| !is_named(key) && !one.sections.is_empty() && !other.sections.is_empty());
    let shown = |key: &str| match key {
        "service" => format!("service ({inner})"),
        key => key.to_owned(),
    };
    let keys = Vec::from_iter(keys.into_iter().map(shown)).join(", ");
    let (host, harm, text) = match missed {
        Some((host, _)) => (
            host,
            Harm::Drift,
            format!("{host} has missed a change of the config"),
        ),
        None => (
            second,
            Harm::Unknown,
            format!("the config files of {first} and {second} differ"),
        ),
    };
    let found = unequal(
        pair,
        host,
        (Code::OtherSettings, harm),
        format!("{text} in: {keys}"),
        None,
    );
    Ok(Vec::from_iter((!keys.is_empty()).then_some(found)))
}

/// A dead host sends no alert, so the others must.
pub(super) fn alerts(pair: Pair<'_>) -> Found {
    let ((one, other), (first, second)) = (pair.get(&LOADED)?, pair.names());
    let has_notify = |host: &str, has: Option<bool>| {
        let (host, why) = (
            host.to_owned(),
            crate::admin::facts::OTHER_VERSION.to_owned(),
        );
        has.ok_or(Unknown {
            host,
            what: LOADED.words,
            why,
        })
    };
    let (with, without) = match (
        has_notify(first, one.has_notify)?,
        has_notify(second, other.has_notify)?,
    ) {
        (true, false) => (first, second),
        (false, true) => (second, first),
        _ => return Ok(Vec::new()),
    };
    let text = format!("{without} has no [notify], so it sends no alert when another host dies");
    let found = unequal(
        pair,
        without,
        (Code::OtherSettings, Harm::Unattended),
        text,
        Some(with),
    );
    Ok(vec![found.explaining(&["notify"])])
}

/// The standbys report an active host without `[backup]` themselves.
pub(super) fn backups(pair: Pair<'_>) -> Found {
    let ((ours, theirs), (active, standby)) = (pair.get(&LOADED)?, pair.names());
    let text = format!("{standby} has no [backup], so the backups would end with a failover");
    let found = unequal(
        pair,
        standby,
        (Code::NoBackup, Harm::Unattended),
        text,
        Some(active),
    )
    .explaining(&["backup"]);
    Ok(Vec::from_iter(
        (ours.has_backup && !theirs.has_backup).then_some(found),
    ))
}

/// A host without `[failover]` does not miss `auto-failover` itself.
pub(super) fn failover(pair: Pair<'_>) -> Found {
    let ((ours, theirs), (active, standby)) = (pair.get(&CONFIG_FILE)?, pair.names());
    let is_missing = ours.storage_digest.is_none()
        && ours.sections.contains_key("failover")
        && !theirs.sections.is_empty()
        && !theirs.sections.contains_key("failover")
        && matches!(pair.get(&SUPERVISOR)?, (Some(_), None));
    let text = format!("{standby} has no [failover], so it would not take over");
    let remedy =
        format!("run replctl adjust --all on {active}, and start auto-failover on {standby}");
    Ok(Vec::from_iter(is_missing.then(|| {
        Problem::difference(standby, Code::NoAutoFailover, Harm::NoStart, text)
            .fix(remedy)
            .explaining(&["failover"])
    })))
}

/// Finds a standby that would run the service on other files, or without the provider's address.
pub(super) fn setup(pair: Pair<'_>) -> Found {
    const STORAGE_KEYS: [&str; 3] = ["mount", "directories", "provider"];
    if let Ok(Some(found)) = not_joined(pair) {
        return Ok(vec![found.explaining(&STORAGE_KEYS)]);
    }
    if let Ok(Some(found)) = bypassed(pair) {
        return Ok(vec![found.explaining(&STORAGE_KEYS)]);
    }
    let (active, standby) = pair.names();
    let (Some(ours), Some(theirs)) = pair.get(&SUPERVISOR)? else {
        return Ok(Vec::new());
    };
    let (text, remedy) = if ours.has_provider && !theirs.has_provider {
        (
            format!("auto-failover on {standby} has no provider, so the address would stay behind"),
            format!("run replctl adjust --all on {active}"),
        )
    } else if ours.storage_digest.is_some() && ours.storage_digest != theirs.storage_digest {
        (
            format!(
                "{standby} has other mounts or directories under [service], and would use old files"
            ),
            format!(
                "run replctl protect on {standby}. If the configs are equal, run replctl adjust --all"
            ),
        )
    } else {
        return Ok(Vec::new());
    };
    Ok(vec![
        Problem::difference(standby, Code::OtherSettings, Harm::NoStart, text)
            .fix(remedy)
            .explaining(&STORAGE_KEYS),
    ])
}

/// Finds a standby on which `replctl protect` has yet to run.
pub fn not_joined(pair: Pair<'_>) -> Result<Option<Problem>, Unknown> {
    let ((ours, theirs), (active, standby)) = (pair.get(&CONFIG_FILE)?, pair.names());
    // An unfinished command may still change the active host's section.
    let service = pair.active.get(&LOADED)?.service;
    let Some(service) = service.filter(|_| ours.step.continuation().is_none()) else {
        return Ok(None);
    };
    // A later `protect` on the active host has a higher epoch.
    let has_left = theirs.storage_digest.is_none()
        && (theirs.left_in_epoch).is_some_and(|epoch| Some(epoch) >= ours.protected_in_epoch);
    let why = if has_left {
        format!(
            "protect --revert has run there. To finish the revert, repeat it on the other hosts, and \
             last on {active}"
        )
    } else if theirs.storage_digest != Some(service.storage_digest) {
        let more = pair.config.provider().map_or("", |_| " or no provider");
        format!("its [service] is missing or has other directories{more}")
    } else if (ours.step, theirs.step) == (Step::Protected, Step::Idle)
        && pair.standby.get(&SUPERVISOR)?.is_none()
    {
        // The host has only a copy of the config, as after its replacement. Starting
        // `auto-failover` there would skip the checks of `protect`.
        "replctl protect has not run there".to_owned()
    } else {
        return Ok(None);
    };
    let text = format!("{standby} cannot take over the service, because {why}");
    let purpose = match has_left {
        true => "or keep the service protected",
        false => "set it up for the service",
    };
    let step = Advice::replctl(pair.config, standby, purpose, "protect --yes");
    Ok(Some(
        Problem::difference(standby, Code::Unprotected, Harm::NoStart, text).with([step]),
    ))
}

/// Finds an active host without the service that the standby is set up for.
pub fn bypassed(pair: Pair<'_>) -> Result<Option<Problem>, Unknown> {
    let ((ours, theirs), active) = (pair.get(&CONFIG_FILE)?, pair.names().0);
    let (own, other) = pair.get(&LOADED)?;
    // Otherwise the standby has missed a revert, which has its own cause.
    let is_current =
        (ours.reverted_at).is_none_or(|(then, _)| theirs.protected_in_epoch > Some(then));
    let is_bypassed = (ours.step, theirs.step) == (Step::Idle, Step::Protected)
        && (own.service.is_none() && other.service.is_some() && is_current);
    Ok(is_bypassed.then(|| {
        let text = format!("the protected service cannot start, because {active} has the disk and is not set up for it");
        let replctl = |text, arguments| Advice::replctl(pair.config, active, text, arguments);
        Problem::difference(active, Code::Unprotected, Harm::Drift, text).with([
            Advice::manual(
                active,
                "stop the programs that use the volumes, and unmount these",
            ),
            replctl("leave the disk to the service", "demote"),
            replctl("set this host up as a standby", "protect --yes"),
        ])
    }))
}

/// Rates the keys of `[service]` that change what the phones get.
pub(super) fn service(pair: Pair<'_>) -> Found {
    let ((ours, theirs), (active, standby)) = (pair.get(&LOADED)?, pair.names());
    let (Some(ours), Some(theirs)) = (ours.service, theirs.service) else {
        return Ok(Vec::new());
    };
    // A restart of `auto-failover` alone gives it the file, so both the files and `repld` count.
    let files = pair.get(&CONFIG_FILE).unwrap_or_default();
    let edited = differing(&files.0.service_keys, &files.1.service_keys);
    let lacks_address = !ours.addresses.is_subset(&theirs.addresses);
    let keys = [
        (
            ("another", &["address"]),
            ours.addresses != theirs.addresses || edited.contains("address"),
            if lacks_address {
                Harm::NoAddress
            } else {
                Harm::Unproven
            },
        ),
        (
            ("another", &["probe"]),
            ours.probe_digest != theirs.probe_digest || edited.contains("probe"),
            Harm::Unproven,
        ),
        (
            ("another", &["carry"]),
            edited.contains("carry"),
            Harm::Drift,
        ),
        (
            ("other", &["units"]),
            ours.units != theirs.units,
            Harm::Drift,
        ),
        (
            ("another", &["recover_calls"]),
            ours.recovers_calls != theirs.recovers_calls,
            if ours.recovers_calls {
                Harm::Unproven
            } else {
                Harm::Drift
            },
        ),
        (
            ("another", &["send_from_address"]),
            ours.sends_from_address != theirs.sends_from_address,
            Harm::Drift,
        ),
    ];
    let found = |((other, keys @ [key]), _, harm): (
        (&str, &'static [&'static str; 1]),
        bool,
        Harm,
    )| {
        let text = format!(
            "{standby} has {other} {key} under [service] than {active}, so the service would not work there \
             as it does now"
        );
        unequal(pair, standby, (Code::OtherSettings, harm), text, None).explaining(keys)
    };
    Ok(keys
        .into_iter()
        .filter(|(_, differs, _)| *differs)
        .map(found)
        .collect())
}
