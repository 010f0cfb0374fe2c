//! The settings that a protected FreeSWITCH needs, and `--recover-calls`.

use std::net::IpAddr;
use std::path::Path;

use repl_base::Failure;
use repl_base::procedure::check_interrupt;
use repl_base::system::paths::real;
use repl_base::system::programs::{self, within};
use repl_base::system::systemd;
use repl_cluster::manager::admin::impairment::Causes;
use repl_service::protocols::freeswitch::console::Console;
use repl_service::protocols::freeswitch::loaded::Loaded;
use repl_service::protocols::freeswitch::settings::{Purpose, Settings};
use repl_service::protocols::freeswitch::store::{self, Store};
use repl_service::protocols::freeswitch::{
    DATABASE_DIR, SETTINGS_DIR, UNIT, fusionpbx, host_name, is_part_of,
};

use super::job::{DAEMON_WAIT, Job};
use super::transfer;

const RECOVERY_TEXT: &str = "A drop-in for its unit recovers the calls after each start. A move or a \
    shutdown kills the server, because a clean stop would hang up.\n";
const PRIORITY_TEXT: &str = "A drop-in caps FreeSWITCH's real-time priority at 1, so that a busy server \
    cannot cost the lease.\n";
const STUN_WARNING: &str = "FreeSWITCH asks a STUN server at each start, so a failover without \
    Internet would leave no SIP. In vars.xml, change stun-set to set, with the public address.";

fn addresses(job: &Job<'_>) -> Vec<IpAddr> {
    job.service
        .addresses
        .iter()
        .map(|address| address.ip)
        .collect()
}

fn is_replicated(job: &Job<'_>, dir: &str) -> bool {
    let dir = real(dir.as_ref());
    job.directories().iter().any(|outer| dir.starts_with(outer))
}

/// Adds `recover_calls` to the section of this run.
pub(super) fn add_key(job: &mut Job<'_>) -> Result<(), Failure> {
    if !is_part_of(&job.service) {
        return Err(usage!(
            "only FreeSWITCH can recover calls, and this service has no freeswitch.service: leave \
             out --recover-calls"
        ));
    }
    let mut document = job
        .record
        .section
        .parse::<toml_edit::DocumentMut>()
        .map_err(|_| failed!("cannot edit [service]: add recover_calls = true yourself"))?;
    document["service"]["recover_calls"] = toml_edit::value(true);
    job.use_section(document.to_string())
}

/// Refuses if this host could not recover the calls. Otherwise returns the warning about that cause.
pub(super) fn check_host(job: &Job<'_>) -> Result<Option<String>, Failure> {
    match programs::require(&[store::PROGRAM]) {
        Err(failure) if job.service.recovers_calls => Err(failure),
        Err(why) if is_part_of(&job.service) => Ok(Some(format!(
            "{why}. Without it, a database that a power cut has damaged can keep FreeSWITCH from starting."
        ))),
        _ => Ok(None),
    }
}

/// Returns the settings in `dir`, with the lines that let the server run on any host.
fn movable(job: &Job<'_>, dir: &Path) -> Result<Settings, String> {
    let mut settings = Settings::read(dir)?;
    settings.keep_identity(&host_name(), Loaded::read().domain())?;
    settings.listen_on(&addresses(job))?;
    Ok(settings)
}

/// Returns the plan's text about the recovery, or refuses settings with which it cannot work.
fn recovery_text(job: &Job<'_>) -> Result<String, Failure> {
    for dir in [SETTINGS_DIR, DATABASE_DIR] {
        if !is_replicated(job, dir) || !Path::new(dir).is_dir() {
            bail!(
                "call recovery needs {dir} on the volume: use the directories of FreeSWITCH's \
                 packages, or leave out --recover-calls"
            );
        }
    }
    if let Some(why) = fusionpbx::recovery_obstacle(&job.service) {
        return Err(Failure::Failed(why));
    }
    let mut settings = Settings::read(SETTINGS_DIR.as_ref()).map_err(Failure::Failed)?;
    settings.store_calls().map_err(Failure::Failed)?;
    let lines = settings.additions(&[Purpose::Recovery]);
    Ok(format!(
        "\nTo store its calls durably, FreeSWITCH gets these lines:\n{lines}{RECOVERY_TEXT}"
    ))
}

/// Returns the text and the warnings for the plan of the first host.
pub(super) fn preview(job: &Job<'_>) -> Result<(String, Vec<String>), Failure> {
    let (mut text, mut warnings) = (String::new(), Vec::from_iter(check_host(job)?));
    // The volume of a supervised service has the settings already.
    if !is_part_of(&job.service) || job.record.was_supervised {
        return Ok((text, warnings));
    }
    let outside = || Err(format!("{SETTINGS_DIR} is not replicated"));
    let settings = is_replicated(job, SETTINGS_DIR).then(|| movable(job, SETTINGS_DIR.as_ref()));
    match settings.unwrap_or_else(outside) {
        Ok(settings) => {
            let lines = settings.additions(&[Purpose::Address, Purpose::Identity]);
            if !lines.is_empty() {
                text = format!("\nTo run on any host, FreeSWITCH gets these lines:\n{lines}");
            }
            warnings.extend(settings.needs_stun().then(|| STUN_WARNING.to_owned()));
            let mut fixed = settings.fixed_addresses();
            fixed.retain(|(_, ip)| !ip.is_loopback() && !addresses(job).contains(ip));
            warnings.extend(fixed.iter().map(|(file, ip)| {
                format!(
                    "{file:?} listens on {ip}, which does not move with the service. First set \
                     sip-ip and rtp-ip there to $${{local_ip_v4}}, or to a virtual address."
                )
            }));
        }
        Err(why) => warnings.push(format!(
            "{why}. First set FreeSWITCH's local_ip_v4 to the virtual address, its switchname to \
             this host's name, and auto-restart to false."
        )),
    }
    text += PRIORITY_TEXT;
    text += &match job.service.recovers_calls {
        true => recovery_text(job)?,
        false => "A failover ends its calls, unless you add --recover-calls.\n".to_owned(),
    };
    Ok((text, warnings))
}

/// Edits the draft of the settings, if this run copies them. The originals stay as they are. Each
/// start of the server adds the lines for the recovery.
pub(super) fn edit_draft(job: &Job<'_>) -> Result<(), Failure> {
    let draft = transfer::pending_draft(job, &real(SETTINGS_DIR.as_ref()));
    // The plan has warned of settings that cannot be edited.
    match draft
        .filter(|_| is_part_of(&job.service))
        .map(|dir| movable(job, &dir))
    {
        Some(Ok(settings)) => settings.save().map_err(Failure::Failed),
        _ => Ok(()),
    }
}

/// Ends the calls before a stop after which no host recovers them.
pub(super) fn hang_up(job: &Job<'_>) {
    if job.service.recovers_calls {
        // A server that does not answer has no calls to end.
        let _ = Console::default().ask("hupall SYSTEM_SHUTDOWN");
    }
}

/// Removes all added lines, and the stored calls, from the local files.
pub(super) fn take_back(job: &Job<'_>) {
    let remove = || {
        let (mut settings, store) = (Settings::read(SETTINGS_DIR.as_ref())?, Store::installed());
        Purpose::ALL
            .into_iter()
            .for_each(|purpose| settings.remove(purpose));
        settings.save()?;
        store.changed_at().map_or(Ok(()), |_| store.discard())
    };
    if is_part_of(&job.service)
        && let Err(why) = remove()
    {
        super::warn(&[format!(
            "{why}. Remove the lines with \"replctl:\" from the files in {SETTINGS_DIR} yourself."
        )]);
    }
}

/// Waits until the calls are stored, or the report has a fault that `is_expected`.
fn await_report(job: &Job<'_>, is_expected: fn(&Causes) -> bool) -> Result<(), Failure> {
    within(DAEMON_WAIT, || {
        let report = job.report().unwrap_or_default();
        let causes = report.causes();
        match report.trouble.or(report.impairment) {
            _ if report.recovers_calls == Some(true) || check_interrupt().is_err() => Ok(()),
            _ if is_expected(&causes) => Ok(()),
            fault => Err(Failure::Failed(fault.unwrap_or(
                "this host does not report stored calls: see replctl status --all".into(),
            ))),
        }
    })?;
    check_interrupt()
}

/// Checks that a service that runs here can recover its calls, and returns the text for the plan.
pub(super) fn recovery_summary(job: &Job<'_>) -> Result<String, Failure> {
    check_host(job)?;
    Ok(format!(
        "[service] gets recover_calls = true.\n{}",
        recovery_text(job)?
    ))
}

/// Waits for the hooks, which are ready once `auto-failover` has looked at the store.
pub(super) fn await_hooks(job: &Job<'_>) -> Result<(), Failure> {
    await_report(job, |causes| causes.has_recovery_fault)
}

/// Restarts the server, and waits until it stores its calls.
pub(super) fn restart(job: &Job<'_>) -> Result<(), Failure> {
    systemd::order(&["restart"], &[UNIT])?;
    await_report(job, |_| false)
}
