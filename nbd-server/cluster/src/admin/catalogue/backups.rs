//! The text and advice of the findings about backups. They leave the node fit to serve.

use super::Code;
use super::load::sparing;
use crate::admin::{Advice, Problem, Severity};
use crate::config::Config;

fn repeat(config: &Config, primary: &str) -> Advice {
    Advice::replctl(config, primary, "back up now", "backup")
}

/// The last backup, which ran on `host`, has failed.
pub fn failed(config: &Config, primary: &str, host: &str, why: &str) -> Problem {
    let text = format!("the last backup failed on {host}: {why}");
    let log = format!("journalctl -n 50 -u replicator-backup@{}", config.resource);
    let read = Advice::run(
        host,
        "correct the cause; if the timer ran it, read its output",
        log,
    );
    sparing(Code::BackupFailed, Severity::Degraded, &text).with([read, repeat(config, primary)])
}

/// A backup has found damage in the repository, and none has been good since.
pub fn damaged(config: &Config, primary: &str, host: &str, why: &str) -> Problem {
    let text = format!("stored backups may be unusable; the last run failed on {host}: {why}");
    let repair = "check the storage, then repair the repository and back up";
    let delete = "if old backups stay damaged, delete them";
    sparing(Code::BackupDamaged, Severity::Degraded, &text).with([
        Advice::replctl(config, primary, repair, "backup --repair"),
        Advice::replctl(config, primary, delete, "backup --repair --yes")
            .losing("the backups that cannot be repaired"),
    ])
}

/// The repository of one of the `hosts` is in the wrong place, or cannot be opened.
pub fn storage<'a>(
    config: &Config,
    hosts: impl IntoIterator<Item = &'a str>,
    severity: Severity,
    text: &str,
) -> Problem {
    let what = "mount the shared storage or correct restic.env, and open the repository again";
    let step = |host| Advice::replctl(config, host, what, "backup --enable");
    sparing(Code::BackupStorage, severity, text).with(hosts.into_iter().map(step))
}

/// The last backup is good, but the expired ones are still stored.
pub fn not_expired(why: &str) -> Problem {
    let text = format!("expired backups were not removed: {why}");
    let remedy = "if the storage refuses deletions, remove them from a machine that may delete";
    sparing(Code::BackupStorage, Severity::Notice, &text).fix(remedy)
}

/// No backup has succeeded for two periods.
pub fn overdue(config: &Config, primary: &str) -> Problem {
    let enable = format!(
        "systemctl enable --now replicator-backup@{}.timer",
        config.resource
    );
    let hosts = config.data_nodes();
    let steps = hosts.map(|node| Advice::run(&node.name, "enable the timer", &enable));
    let text = "a backup is overdue: none has succeeded for two periods";
    sparing(Code::BackupOverdue, Severity::Degraded, text)
        .with(steps.chain([repeat(config, primary)]))
}

/// The Primary lacks the `[backup]` that another host has.
pub fn not_set_up(config: &Config, primary: &str) -> Problem {
    let text = format!("no backups are made, because the Primary {primary} has no [backup]");
    let what = "copy [backup] and the files that it names from the other host, and enable it";
    let step = Advice::replctl(config, primary, what, "backup --enable");
    sparing(Code::NoBackup, Severity::Degraded, &text).with([step])
}
