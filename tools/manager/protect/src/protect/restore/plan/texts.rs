//! Describes a restore: its risks, the data that stays, and the next commands.

use repl_cluster::admin::{Code, Problem};
use std::path::PathBuf;

use super::{is_supervised, settings};
use crate::protect::restore::facts::{Backup, Facts, old_config};
use crate::protect::restore::progress::{Progress, State};

pub(super) const ENDING: &str = "record the end of the restore";

pub(super) fn list(paths: &[PathBuf]) -> String {
    Vec::from_iter(paths.iter().map(|path| path.display().to_string())).join(", ")
}

pub(super) fn summary(backup: &Backup) -> String {
    let setup = backup.setup.as_ref().map_or("", |setup| &setup.text);
    format!("{}\n\n{setup}", backup.text.trim_end())
}

/// Returns the line of the steps that take the volumes.
pub(super) fn taking(facts: &Facts, start: &Progress) -> String {
    let me = &facts.me;
    match is_supervised(facts, start) {
        true => "stop the service".to_owned(),
        false if start.request.alone => format!("make {me} Primary, without the other nodes"),
        false => format!("make {me} Primary"),
    }
}

pub(super) fn risks(start: &Progress, backup: &Backup) -> Vec<String> {
    let (names, time) = (start.volumes.join(", "), &backup.time);
    let mut risks = vec![match start.state {
        State::Written => "the interrupted restore is finished".to_owned(),
        _ if backup.service_volumes.is_empty() => {
            format!("all changes to {names} since {time} are lost")
        }
        _ if start.installs => {
            format!("the backup replaces all contents of {names}, and the service restarts on them")
        }
        _ => format!("all changes to {names} since {time} are lost, and all calls end"),
    }];
    if let paths @ [_, ..] = settings::replaced(start, backup) {
        risks.push(format!("the backup replaces this host's {}", list(paths)));
    }
    risks
}

/// Returns the warnings, with those about data that stays, or cannot come back.
pub(super) fn warnings(facts: &Facts, start: &Progress, backup: &Backup) -> Vec<Problem> {
    let mut warnings = backup.warnings.clone();
    let mut warn = |text: &str| warnings.push(Problem::warning(Code::Restore, text));
    for kept in facts
        .volumes
        .iter()
        .filter(|v| !start.volumes.contains(&v.name))
    {
        let name = &kept.name;
        warn(&format!(
            "the volume {name} is not restored, and stays as it is."
        ));
    }
    let bytes: u64 = backup.volumes.iter().map(|v| v.contents.used_bytes).sum();
    match facts.undo_bytes {
        _ if facts.is_new || start.state != State::Untouched => {}
        None => warn("this node cannot set a mark, so the restore cannot be undone."),
        Some(undo_bytes) if undo_bytes < bytes => warn(
            "the undo file is smaller than the backup, so the restore may push out its own mark.",
        ),
        Some(_) => {}
    }
    for dir in &backup.later_directories {
        warn(&format!(
            "{} has joined the service since the backup. If the backup lacks it, its files stay.",
            dir.display()
        ));
    }
    if settings::replaced(start, backup) != backup.settings.differing {
        warn(&format!(
            "these local files differ from the backup, and stay: {}. --only-settings restores them.",
            list(&backup.settings.differing)
        ));
    }
    if let Some(setup) = backup.setup.as_ref().filter(|s| !s.directories.is_empty()) {
        warn(&format!(
            "this host's own files in {} stay on its disk, hidden by the restored ones.",
            list(&setup.directories)
        ));
    }
    if facts.is_new && backup.service_volumes.is_empty() {
        warn(
            "no service is set up. With --address, the installed phone system runs on the \
             restored files.",
        );
    }
    warnings
}

pub(super) fn outcome(facts: &Facts, start: &Progress, backup: &Backup) -> String {
    let (me, time) = (&facts.me, &backup.time);
    if backup.service_volumes.is_empty() {
        let names = start.volumes.join(", ");
        return format!("Restored {names} to {time}. Start your service now.");
    }
    let mut text = format!("The service runs on {me}, with the data of {time}.");
    if !start.installs {
        return text;
    }
    if backup.is_described {
        text += &format!(
            "\nCopy your own settings, as under [policy], [notify] and [web], from the old \
             config, {}.",
            old_config(&facts.config_file).display()
        );
    }
    let line = |words: &str| format!("\n  {}", facts.command(words));
    text += &format!("\n\nTo resume the backups:{}", line("backup --enable"));
    for host in &facts.others {
        let name = &host.name;
        text += &match host.answers {
            true => format!("\n\nNow on {name}, so that it can take over:"),
            false => format!(
                "\n\nWhen {name} runs, admit it as `{}` says. Then on {name}:",
                facts.command("status --all")
            ),
        };
        if backup.settings.exist && !start.request.no_settings {
            text += &line(&format!("restore --only-settings --at {}", backup.short_id));
        }
        text += &(line("protect") + &line("backup --enable"));
    }
    text
}
