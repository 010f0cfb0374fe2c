//! The rules for the hosts' configs, and for the setup that `replctl protect` makes.

use super::{Difference, Found, Host, Pair, Unknown, differing};
use crate::admin::facts::topics::{CONFIG_FILE, LOADED, NOT_ENABLED, SUPERVISOR};
use crate::admin::inventory::Step;
use crate::admin::verdict::harm::Harm;
use crate::admin::{Advice, Code, repairs};
use crate::config::Config;
use crate::host::shell::quoted;

const MAKE_EQUAL: &str = "make the config files equal, and run replctl adjust on both hosts";

/// Whether both hosts have a `[service]`. Where that is unknown, this host's config decides.
pub(super) fn have_service(pair: Pair<'_>) -> bool {
    has_service(pair.config, pair.active) && has_service(pair.config, pair.standby)
}

fn has_service(config: &Config, host: Host<'_>) -> bool {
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
    let remedy = format!("run replctl adjust on {name}");
    let found = Difference::new(name, Code::OtherSettings, Harm::Unknown, text, remedy);
    Ok(Vec::from_iter(
        (!sections.is_empty()).then(|| found.with([repairs::adjust(config, name)])),
    ))
}

pub(super) fn not_enabled(config: &Config, host: Host<'_>) -> Found {
    // A host on which `auto-failover` does not run reports that itself, with the same remedy.
    if !has_service(config, host) || host.get(&SUPERVISOR)?.is_none() {
        return Ok(Vec::new());
    }
    let name = &host.node.name;
    let found = |unit: String| {
        let text = format!("{unit} does not start at boot on {name}");
        let command = format!("systemctl enable {}", quoted(&unit));
        Difference::new(
            name,
            Code::NoAutoFailover,
            Harm::Unattended,
            text,
            format!("run {command} there"),
        )
        .with([Advice::run(name, "enable it", command)])
    };
    Ok(host.get(&NOT_ENABLED)?.into_iter().map(found).collect())
}

/// Any difference between the files is a notice. The other rules rate those that matter.
pub(super) fn files(pair: Pair<'_>) -> Found {
    let ((one, other), (first, second)) = (pair.get(&CONFIG_FILE)?, pair.names());
    // `setup` names a host on which `protect` has yet to run.
    if one.storage_digest.is_some() != other.storage_digest.is_some() {
        return Ok(Vec::new());
    }
    let mut keys = differing(&one.sections, &other.sections);
    // `protect` sizes the undo file for each host's disk.
    keys.retain(|key| *key != "undo" && !one.sections.is_empty() && !other.sections.is_empty());
    let inner = Vec::from_iter(differing(&one.service_keys, &other.service_keys)).join(", ");
    let shown = |key: &str| match key {
        "service" => format!("service ({inner})"),
        key => key.to_owned(),
    };
    let keys = Vec::from_iter(keys.into_iter().map(shown)).join(", ");
    let text = format!("the config files of {first} and {second} differ in: {keys}");
    let found = Difference::new(second, Code::OtherSettings, Harm::Unknown, text, MAKE_EQUAL);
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
    let without = match (
        has_notify(first, one.has_notify)?,
        has_notify(second, other.has_notify)?,
    ) {
        (true, false) => second,
        (false, true) => first,
        _ => return Ok(Vec::new()),
    };
    let text = format!("{without} has no [notify], so it sends no alert when another host dies");
    let copy = "copy [notify] and its program from the host that has them";
    let remedy = format!("{copy}, and run replctl adjust on {without}");
    let steps = [
        Advice::manual(without, copy),
        repairs::adjust(pair.config, without),
    ];
    Ok(vec![
        Difference::new(without, Code::OtherSettings, Harm::Unattended, text, remedy).with(steps),
    ])
}

/// The standbys report an active host without `[backup]` themselves.
pub(super) fn backups(pair: Pair<'_>) -> Found {
    let ((ours, theirs), (active, standby)) = (pair.get(&LOADED)?, pair.names());
    let text = format!("{standby} has no [backup], so the backups would end with a failover");
    let copy = format!("copy [backup] and the files that it names from {active}");
    let remedy = format!("{copy}, and run replctl backup --enable on {standby}");
    let enable = Advice::replctl(
        pair.config,
        standby,
        "enable the backups",
        "backup --enable",
    );
    let found = Difference::new(standby, Code::NoBackup, Harm::Unattended, text, remedy)
        .with([Advice::manual(standby, copy), enable]);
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
    let remedy = format!("copy that section from {active}, and start auto-failover on {standby}");
    Ok(Vec::from_iter(is_missing.then(|| {
        Difference::new(standby, Code::NoAutoFailover, Harm::NoStart, text, remedy)
    })))
}

/// Finds a standby that would run the service on other files, or without the provider's address.
pub(super) fn setup(pair: Pair<'_>) -> Found {
    if let Ok(Some(found)) = not_joined(pair) {
        return Ok(vec![found]);
    }
    let standby = pair.names().1;
    let (Some(ours), Some(theirs)) = pair.get(&SUPERVISOR)? else {
        return Ok(Vec::new());
    };
    let (text, remedy) = if ours.has_provider && !theirs.has_provider {
        (
            format!("auto-failover on {standby} has no provider, so the address would stay behind"),
            "copy that key to its config, and run replctl restart there".to_owned(),
        )
    } else if ours.storage_digest.is_some() && ours.storage_digest != theirs.storage_digest {
        (
            format!(
                "{standby} has other mounts or directories under [service], and would use old files"
            ),
            format!(
                "run replctl protect on {standby}. If the configs are equal, run replctl adjust on both hosts"
            ),
        )
    } else {
        return Ok(Vec::new());
    };
    Ok(vec![Difference::new(
        standby,
        Code::OtherSettings,
        Harm::NoStart,
        text,
        remedy,
    )])
}

/// Finds a standby on which `replctl protect` has yet to run.
pub(crate) fn not_joined(pair: Pair<'_>) -> Result<Option<Difference>, Unknown> {
    let ((ours, theirs), standby) = (pair.get(&CONFIG_FILE)?, pair.names().1);
    // An unfinished command may still change the active host's section.
    let service = pair.active.get(&LOADED)?.service;
    let Some(service) = service.filter(|_| ours.step.continuation().is_none()) else {
        return Ok(None);
    };
    let why = if theirs.storage_digest != Some(service.storage_digest) {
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
    let remedy = format!("run replctl protect on {standby}");
    let step = Advice::replctl(
        pair.config,
        standby,
        "set it up for the service",
        "protect --yes",
    );
    Ok(Some(
        Difference::new(standby, Code::Unprotected, Harm::NoStart, text, remedy).with([step]),
    ))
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
            "another address",
            ours.addresses != theirs.addresses || edited.contains("address"),
            if lacks_address {
                Harm::NoAddress
            } else {
                Harm::Unproven
            },
        ),
        (
            "another probe",
            ours.probe_digest != theirs.probe_digest || edited.contains("probe"),
            Harm::Unproven,
        ),
        ("other units", ours.units != theirs.units, Harm::Drift),
        (
            "another send_from_address",
            ours.sends_from_address != theirs.sends_from_address,
            Harm::Drift,
        ),
    ];
    let found = |(what, _, harm)| {
        let text = format!(
            "{standby} has {what} under [service] than {active}, so the service would not work there \
             as it does now"
        );
        let edit = Advice::manual(
            standby,
            "correct the config file, here or on the other host",
        );
        Difference::new(standby, Code::OtherSettings, harm, text, MAKE_EQUAL)
            .with([edit])
            .with([standby, active].map(|host| repairs::adjust(pair.config, host)))
    };
    Ok(keys
        .into_iter()
        .filter(|(_, differs, _)| *differs)
        .map(found)
        .collect())
}
