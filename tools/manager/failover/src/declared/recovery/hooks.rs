//! The commands that FreeSWITCH's unit runs around each start and stop. None can fail the unit,
//! because new calls matter more than stored ones.

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use repl_base::system::programs::{is_in_path, within};
use repl_base::system::systemd::quoted;
use repl_base::system::{step, systemd};
use repl_service::protocols::freeswitch::console::Console;
use repl_service::protocols::freeswitch::returns::Attempt;
use repl_service::protocols::freeswitch::settings::{self, Purpose, Settings};
use repl_service::protocols::freeswitch::store::{self, Store, UNUSED};
use repl_service::protocols::freeswitch::{SETTINGS_DIR, fusionpbx, host_name};
use repl_service::{Clock, say};
use supervisor::Moment;

use super::Brief;
use super::follow::Start;

/// A unit without `-ncwait` counts as started before the server has loaded its modules.
const CONSOLE_WAIT: Duration = Duration::from_secs(15);
/// The calls go on meanwhile, but a failed service has only 5 s for its stop.
const RECORDINGS_WAIT: Duration = Duration::from_secs(3);
/// Keeps the server's threads at real-time priority 1, below those for the lease. With the
/// capability, the server would lift that limit. It then cannot raise its limit of files either.
const PRIORITY_CAP: &str = "CPUSchedulingPolicy=other\nLimitRTPRIO=1\n\
    CapabilityBoundingSet=~CAP_SYS_RESOURCE\nLimitNOFILE=999999\n";

/// The subcommand of `replctl` that runs a hook.
pub const HOOK_VERB: &str = "freeswitch-hook";
/// The variable in which a drop-in of 0.7.0 names the hook.
pub const HOOK_VARIABLE_OF_0_7_0: &str = "REPLICATOR_FREESWITCH_HOOK";

/// Returns the lines for `[Service]` in the unit's drop-in.
pub(crate) fn drop_in(program: &Path, run_dir: &Path, recovers_calls: bool) -> String {
    let [program, run_dir] = [program, run_dir].map(|path| quoted(&path.to_string_lossy()));
    let line = |key, hook| format!("{key}=-+/usr/bin/env {program} {HOOK_VERB} {hook} {run_dir}\n");
    let mut text = line("ExecStartPre", "prepare") + PRIORITY_CAP;
    if recovers_calls {
        // Another stop command would hang up first. SIGTERM is a clean stop too.
        text += &(line("ExecStartPost", "recover") + "ExecStop=\n" + &line("ExecStop", "leave"));
        text += &line("ExecStopPost", "ended");
    }
    text
}

/// Runs a hook, and returns the exit code. Drop-ins outlive an update, so these arguments must stay.
pub fn run_hook(hook: &str, run_dir: &Path) -> u8 {
    let results = match (hook, Brief::load(run_dir)) {
        ("prepare", Some(brief)) => vec![
            update_settings(&brief),
            prepare_store(&brief, run_dir),
            take_host_name(),
        ],
        ("recover", Some(brief)) => vec![recover(&brief, run_dir)],
        ("leave", Some(brief)) => vec![leave(&brief)],
        ("ended", Some(_)) => vec![forget_ended_calls()],
        _ => Vec::new(),
    };
    for why in results.into_iter().filter_map(Result::err) {
        say(&format!("warning: {why}"));
    }
    0
}

/// Follows the config, which may have changed, or may be newer than restored files.
fn update_settings(brief: &Brief) -> Result<(), String> {
    let mut settings = Settings::read(SETTINGS_DIR.as_ref())?;
    settings.remove(Purpose::Recovery);
    if settings.has(Purpose::Address) {
        settings.listen_on(&brief.addresses)?;
    }
    let stored = brief.recovers_calls.then(|| settings.store_calls());
    settings.save().and(stored.unwrap_or(Ok(())))
}

/// Makes `switchname` this host's name, because scripts take a call with another name for one on
/// another server. Each start repeats both steps, so a power cut between them does no harm.
fn take_host_name() -> Result<(), String> {
    let (mut settings, host) = (Settings::read(SETTINGS_DIR.as_ref())?, host_name());
    // Rows that keep the old name get no NAT pings. Only FusionPBX loses more by that name.
    let reaches_rows = is_in_path(store::PROGRAM) && !settings.has_other_database();
    if (reaches_rows || fusionpbx::is_installed()) && settings.rename(&host)? {
        settings.save()?;
        Store::installed().hand_over(&host)?;
    }
    Ok(())
}

fn prepare_store(brief: &Brief, run_dir: &Path) -> Result<(), String> {
    Start::remove(run_dir);
    let store = Store::installed();
    for message in store.set_damaged_aside() {
        say(&format!("warning: {message}"));
    }
    if !brief.keeps_calls(Moment::now()) && store.changed_at().is_some() {
        store.discard()?;
    }
    if !brief.recovers_calls {
        return Ok(());
    }
    let mut calls = store
        .load()
        .map_err(|why| format!("the stored calls are not loaded: {why}"))?;
    if calls.is_empty() {
        return Ok(());
    }
    let start = Start {
        loaded_at: Moment::now(),
        invited_at: None,
        calls: calls.iter().map(Attempt::of).collect(),
    };
    let repaired = store
        .repair(&mut calls)
        .map_err(|why| format!("the stored calls are not repaired: {why}"));
    start.save(run_dir).and(repaired)
}

fn recover(brief: &Brief, run_dir: &Path) -> Result<(), String> {
    let mut console = Console::default();
    let mut ask = || {
        let command = match brief.keeps_calls(Moment::now()) {
            true => "sofia recover",
            false => "sofia recover flush",
        };
        match console.ask("fsctl ready_check")?.trim() {
            "true" => console.ask(command),
            _ => Err("FreeSWITCH is not ready".to_owned()),
        }
    };
    let answer = within(CONSOLE_WAIT, || ask().map_err(repl_base::Failure::Failed));
    let noted = Start::load(run_dir).map_or(Ok(()), |mut start| {
        start.invited_at = Some(Moment::now());
        start.save(run_dir)
    });
    let answer = answer.map_err(|why| format!("no call is recovered: {why}"))?;
    say(&format!("FreeSWITCH answers: {}", answer.trim()));
    noted
}

/// A clean exit hangs up all calls, but the server's last deletions bypass the store.
fn forget_ended_calls() -> Result<(), String> {
    match std::env::var("EXIT_STATUS").as_deref() {
        Ok("0") => Store::installed().discard(),
        _ => Ok(()),
    }
}

/// Calls that no host can recover are better hung up than left silent.
fn can_be_recovered() -> bool {
    let store = Store::installed();
    settings::check_recovery().is_ok()
        && store.changed_at().is_some()
        && !store.legs().is_ok_and(|legs| legs.contains(UNUSED))
}

/// Kills the server if the service goes to another host. A clean stop would hang up.
fn leave(brief: &Brief) -> Result<(), String> {
    let server = std::env::var("MAINPID")
        .ok()
        .and_then(|pid| pid.parse().ok());
    if let Some(pid) = server.filter(|pid| *pid > 1)
        && brief.keeps_calls(Moment::now())
        && (brief.is_leaving || systemd::is_shutting_down())
        && can_be_recovered()
    {
        let close = || {
            Console::default()
                .close_recordings()
                .map_err(std::io::Error::other)
        };
        if let Err(why) = step::call(RECORDINGS_WAIT, &|| false, close) {
            say(&format!("warning: the recordings are not closed: {why}"));
        }
        say("killing FreeSWITCH, so that the next host can recover its calls");
        kill(Pid::from_raw(pid), Signal::SIGKILL)
            .map_err(|error| format!("the kill fails: {error}"))?;
    }
    Ok(())
}
