//! The optional `[backup]` table: how `replctl backup` copies the volumes, and its schedule.

use std::path::PathBuf;
use std::time::Duration;

use super::scrub::parse_duration;
use super::table::{Located, Result, Table};
use super::{Node, NodeRole, Refusal, Volume, keys};

const EVERY_DEFAULT: Duration = Duration::from_secs(86_400);
/// The packaged timer fires once an hour.
const EVERY_MIN: Duration = Duration::from_secs(3600);
const HOUR_DEFAULT: u8 = 2;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(12 * 3600);
const KEEP_DEFAULT: Duration = Duration::from_secs(14 * 86_400);
const MONTHS_DEFAULT: u8 = 6;

/// The settings of `[backup]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// How the volumes are copied.
    pub method: Method,
    /// How long one backup may take.
    pub timeout: Duration,
    /// The length of a period. Each period needs one good backup.
    pub every: Duration,
    /// The hour of the local day from which the periods are counted.
    pub hour: u8,
}

/// The program that makes a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Method {
    /// The operator's program.
    Command {
        /// The program's path.
        program: PathBuf,
        /// The volumes whose file systems are mounted for the program.
        mount: Vec<String>,
    },
    /// restic, as `replctl` runs it.
    Restic {
        /// The file with the repository and its password.
        file: PathBuf,
        /// The backups that stay in the repository.
        retention: Retention,
        /// The share of the repository that each backup reads back, if the config sets one.
        read_percent: Option<u8>,
    },
}

/// The backups that restic keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Every backup stays for this long.
    pub keep: Duration,
    /// The last backup of this many months stays too.
    pub months: u8,
}

impl Node {
    /// Returns the `[backup]` table. A witness has none.
    #[must_use]
    pub fn backup(&self) -> Option<&Backup> {
        self.backup.as_ref()
    }
}

/// Parses the table, and gives it to the data nodes.
pub(super) fn backup(root: &Table<'_>, nodes: &mut [Node], volumes: &[Volume]) -> Result<()> {
    let Some(table) = root.section("backup", "a table [backup]")? else {
        return Ok(());
    };
    table.reject_unknown_keys(&keys::BACKUP)?;
    let backup = Backup {
        method: method(&table, volumes)?,
        timeout: duration(&table, "timeout")?.unwrap_or(TIMEOUT_DEFAULT),
        every: every(&table)?,
        hour: number(&table, "hour", 23, "a number from 0 to 23")?.unwrap_or(HOUR_DEFAULT),
    };
    for node in nodes.iter_mut().filter(|node| node.role == NodeRole::Data) {
        node.backup = Some(backup.clone());
    }
    Ok(())
}

fn mount(table: &Table<'_>, volumes: &[Volume]) -> Result<Vec<String>> {
    let names = table.list("mount", table.get("mount"), "mount = [\"data\"]")?;
    let is_unknown = |name: &&Located<&str>| volumes.iter().all(|v| v.name != name.value);
    match names.iter().find(is_unknown) {
        Some(name) => table.unknown("mount", name, "the name of a [[volume]]"),
        None => Ok(names.iter().map(|name| name.value.to_owned()).collect()),
    }
}

fn every(table: &Table<'_>) -> Result<Duration> {
    let Some(text) = table.opt_text("every", "every = \"1d\"")? else {
        return Ok(EVERY_DEFAULT);
    };
    let every = parse_duration(text.value).filter(|every| *every >= EVERY_MIN);
    let known = "an hour or more, such as \"6h\" or \"1d\"";
    every.map_or_else(|| table.unknown("every", &text, known), Ok)
}

fn duration(table: &Table<'_>, key: &'static str) -> Result<Option<Duration>> {
    table.opt_word(key, "a time such as \"12h\" or \"14d\"", parse_duration)
}

fn number(
    table: &Table<'_>,
    key: &'static str,
    most: u8,
    known: &'static str,
) -> Result<Option<u8>> {
    let Some(number) = table.opt_integer(key, known)? else {
        return Ok(None);
    };
    match u8::try_from(number.value) {
        Ok(value) if value <= most => Ok(Some(value)),
        _ => table.unknown(key, &number, known),
    }
}

fn method(table: &Table<'_>, volumes: &[Volume]) -> Result<Method> {
    let command = table.opt_text("command", "command = \"/usr/local/sbin/pbx-backup\"")?;
    let (chosen, excluded): (_, &[_]) = match command {
        Some(_) => (
            "command",
            &["restic", "keep", "keep_months", "read_percent"],
        ),
        None => ("restic", &["mount"]),
    };
    let method = match command {
        Some(command) => Method::Command {
            program: table.path("command", &command)?,
            mount: mount(table, volumes)?,
        },
        None => {
            let file = table.text(
                "restic",
                "restic = \"/etc/replicator/restic.env\", or a command",
            )?;
            let retention = Retention {
                keep: duration(table, "keep")?.unwrap_or(KEEP_DEFAULT),
                months: number(table, "keep_months", 240, "a number from 0 to 240")?
                    .unwrap_or(MONTHS_DEFAULT),
            };
            Method::Restic {
                file: table.path("restic", &file)?,
                retention,
                read_percent: number(table, "read_percent", 100, "a number from 0 to 100")?,
            }
        }
    };
    match excluded
        .iter()
        .find_map(|key| Some((*key, table.get(key)?)))
    {
        Some((key, value)) => table.refuse(&value.span(), Refusal::ExcludedKey { key, chosen }),
        None => Ok(method),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn a_backup_needs_known_volumes_and_a_schedule_that_the_timer_can_keep() {
        for (line, is_valid) in [
            ("mount = ['db']", true),
            ("mount = ['db', '../etc']", false),
            ("every = '1h'", true),
            ("every = '59m'", false),
            ("timeout = '5s'", true),
            ("timeout = '0s'", false),
            ("restic = '/etc/x'", false),
            ("keep = '1d'", false),
            ("read_percent = 5", false),
            ("hour = 23", true),
            ("hour = 24", false),
            ("hour = -1", false),
        ] {
            let text = format!(
                "resource = 'r'\njournal.size = '16MiB'\n[[volume]]\nname = 'db'\nsize = '1GiB'\n\
                 [[node]]\nname = 'a'\naddress = '127.0.0.1:7001'\ndata_dir = '/d'\n\
                 run_dir = '/r'\n[backup]\ncommand = '/bin/x'\n{line}"
            );
            assert_eq!(
                Config::parse("r.toml".as_ref(), &text).is_ok(),
                is_valid,
                "{line}"
            );
        }
    }
}
