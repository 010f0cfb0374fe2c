//! The optional `[backup]` table: the program that `replctl backup` runs, and its schedule.

use std::path::PathBuf;
use std::time::Duration;

use super::scrub::parse_duration;
use super::table::{Located, Result, Table};
use super::{Node, NodeRole, Refusal, Volume, keys};

const EVERY_DEFAULT: Duration = Duration::from_secs(86_400);
/// The packaged timer fires once an hour.
const EVERY_MIN: Duration = Duration::from_secs(3600);
const HOUR_DEFAULT: u8 = 2;

/// The settings of `[backup]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The program's path.
    pub command: PathBuf,
    /// The volumes whose file systems are mounted for the program.
    pub mount: Vec<String>,
    /// The length of a period. Each period needs one good backup.
    pub every: Duration,
    /// The hour of the local day from which the periods are counted.
    pub hour: u8,
}

impl Node {
    /// Returns the `[backup]` table. A witness has none. This method is no interface.
    #[doc(hidden)]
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
    let command = table.text("command", "command = \"/usr/local/sbin/pbx-backup\"")?;
    let backup = Backup {
        command: table.path("command", &command)?,
        mount: mount(&table, volumes)?,
        every: every(&table)?,
        hour: hour(&table)?,
    };
    for node in nodes.iter_mut().filter(|node| node.role == NodeRole::Data) {
        node.backup = Some(backup.clone());
    }
    Ok(())
}

fn unknown<T>(
    table: &Table<'_>,
    key: &'static str,
    text: &Located<&str>,
    known: &'static str,
) -> Result<T> {
    let found = text.value.to_owned();
    table.refuse(&text.span, Refusal::UnknownWord { key, found, known })
}

fn mount(table: &Table<'_>, volumes: &[Volume]) -> Result<Vec<String>> {
    let names = table.list("mount", table.get("mount"), "mount = [\"data\"]")?;
    let is_unknown = |name: &&Located<&str>| volumes.iter().all(|v| v.name != name.value);
    match names.iter().find(is_unknown) {
        Some(name) => unknown(table, "mount", name, "the name of a [[volume]]"),
        None => Ok(names.iter().map(|name| name.value.to_owned()).collect()),
    }
}

fn every(table: &Table<'_>) -> Result<Duration> {
    let Some(text) = table.opt_text("every", "every = \"1d\"")? else {
        return Ok(EVERY_DEFAULT);
    };
    match parse_duration(text.value).filter(|every| *every >= EVERY_MIN) {
        Some(every) => Ok(every),
        None => unknown(
            table,
            "every",
            &text,
            "an hour or more, such as \"6h\" or \"1d\"",
        ),
    }
}

fn hour(table: &Table<'_>) -> Result<u8> {
    let Some(number) = table.opt_integer("hour", "hour = 2")? else {
        return Ok(HOUR_DEFAULT);
    };
    if let Ok(hour @ 0..=23) = u8::try_from(number.value) {
        return Ok(hour);
    }
    let refusal = Refusal::UnknownWord {
        key: "hour",
        found: number.value.to_string(),
        known: "a number from 0 to 23",
    };
    table.refuse(&number.span, refusal)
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
