//! Keeps FreeSWITCH's calls in a database that survives a power cut.
//!
//! The server writes `core.db` without a journal or a sync, and no setting changes that for all of
//! its connections. So [`COPY`] makes it repeat each change of its table `recovery` in `calls.db`,
//! with a journal and syncs. Before a start, `Store::load` takes the rows from there.

mod owner;

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use repl_base::nodes::queries::ask_each;
use repl_base::system::anchor::Entry;
use repl_base::system::paths::entries_in;
use repl_base::system::{programs, step};
use repl_cluster::manager::host::account;

use super::repair::Call;
use super::row::Row;

pub const PROGRAM: &str = "sqlite3";
/// The server's own database, and the durable one.
pub(crate) const CORE: &str = "core.db";
const CALLS: &str = "calls.db";
/// The id of a row that the server's first transaction deletes, if [`COPY`] works.
pub const UNUSED: &str = "unused";
/// The unit allows 45 s for each step of its start.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A leg has about 15 KiB.
const OUTPUT_BYTES_MAX: u64 = 256 << 20;

/// The parameters of `switch.conf` that run in each transaction of the server.
pub(super) const COPY: [(&str, &str); 3] = [
    (
        "core-db-pre-trans-execute",
        "ATTACH '$${db_dir}/calls.db' AS kept; PRAGMA kept.journal_mode = PERSIST; \
         PRAGMA kept.synchronous = FULL",
    ),
    (
        "core-db-inner-post-trans-execute",
        "DELETE FROM legs WHERE uuid NOT IN (SELECT uuid FROM recovery); \
         REPLACE INTO legs SELECT * FROM recovery r \
         WHERE metadata IS NOT (SELECT metadata FROM legs WHERE uuid = r.uuid)",
    ),
    ("core-db-post-trans-execute", "DETACH kept"),
];
/// A recovered leg without a bridge runs its dial plan again. Without this variable, that would
/// overwrite its recording.
const APPEND: &str = "<RECORD_APPEND>true</RECORD_APPEND>";
const COLUMNS: &str = "runtime_uuid TEXT, technology TEXT, profile_name TEXT, hostname TEXT, \
                       uuid TEXT, metadata TEXT";
/// Keeps each leg's first route, which the server overwrites even within one transaction.
const KEEP_ROUTE: &str = "
    DROP TRIGGER IF EXISTS replctl_route;
    CREATE TRIGGER replctl_route AFTER UPDATE ON recovery
    WHEN instr(old.metadata, '<sip_invite_record_route>') AND instr(old.metadata, '<sip_invite_route_uri>')
        AND NOT instr(new.metadata, '<replctl_route>')
    BEGIN
        UPDATE recovery SET metadata = replace(metadata, '</variables>', (
            SELECT '<replctl_route>' || substr(rest, 1, instr(rest, '<')) || '/replctl_route></variables>'
            FROM (SELECT substr(old.metadata, instr(old.metadata, tag) + length(tag)) AS rest
                FROM (SELECT CASE WHEN instr(old.metadata, '<replctl_route>')
                    THEN '<replctl_route>' ELSE '<sip_invite_route_uri>' END AS tag))))
        WHERE rowid = new.rowid;
    END";

/// The server's directory of databases.
pub struct Store {
    dir: PathBuf,
}

impl Store {
    pub fn installed() -> Self {
        let dir = super::DATABASE_DIR.into();
        Self { dir }
    }

    fn run(&self, name: &str, sql: &str) -> Result<String, String> {
        if !programs::is_in_path(PROGRAM) {
            return Err(programs::missing(PROGRAM));
        }
        let mut command = account::command(PROGRAM);
        command.args([
            "-batch",
            "-bail",
            "-init",
            "/dev/null",
            "-cmd",
            ".timeout 5000",
        ]);
        command.arg(self.dir.join(name));
        let ended = step::feed(
            &mut command,
            format!("{sql};\n").as_bytes(),
            TIMEOUT,
            OUTPUT_BYTES_MAX,
        );
        ended
            .map_err(|error| format!("{PROGRAM}: {error}"))?
            .result()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match std::fs::remove_file(Entry::of(&self.dir.join(name))?) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn remove_with_journal(&self, name: &str) -> io::Result<()> {
        self.remove(name)?;
        self.remove(&format!("{name}-journal"))
    }

    /// Renames a database, and drops its journal.
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.remove(&format!("{from}-journal"))?;
        let [from, to] = [from, to].map(|name| Entry::of(&self.dir.join(name)));
        std::fs::rename(from?, to?)
    }

    fn is_damaged(&self, name: &str) -> bool {
        match self.run(name, "PRAGMA integrity_check(1)") {
            Ok(output) => output.lines().next_back() != Some("ok"),
            Err(why) => why.contains("malformed") || why.contains("not a database"),
        }
    }

    /// Creates the database `name` from the readable rows of a damaged one. A power cut mostly tears
    /// the tables that each call changes, and without the registrations no phone would ring.
    fn copy_rows(&self, damaged: &str, name: &str) -> Result<(), String> {
        // A profile's name must not become part of a command, and a copy may end halfway.
        const DRAFT: &str = "replctl-draft.db";
        let draft = self.dir.join(DRAFT);
        // The two settings let SQLite read a file that is shorter than its header says.
        let sql = format!(
            ".dbconfig defensive off\nPRAGMA writable_schema = ON;\n.clone '{}'\n",
            draft.display()
        );
        self.remove_with_journal(DRAFT)
            .map_err(|error| error.to_string())?;
        self.run(damaged, &sql)?;
        self.rename(DRAFT, name).map_err(|error| error.to_string())
    }

    /// Replaces each damaged database that the server can create anew, and returns the messages. Such
    /// damage can prevent the start, or all registrations.
    pub fn set_damaged_aside(&self) -> Vec<String> {
        let is_transient = |name: &String| {
            [CORE, CALLS].contains(&name.as_str())
                || name.starts_with("sofia_reg_") && name.ends_with(".db")
        };
        let replace = |name: String| {
            let aside = format!("{name}.damaged");
            if let Err(error) = self.rename(&name, &aside) {
                return format!("{name} is damaged, and cannot be renamed: {error}");
            }
            let rows = match self.copy_rows(&aside, &name) {
                Ok(()) => "the new one has the rows that could be read".to_owned(),
                Err(why) => format!("its rows are not copied ({why})"),
            };
            format!("{name} was damaged, and is kept as {aside}; {rows}")
        };
        let names = entries_in(&self.dir).filter_map(|entry| entry.file_name().into_string().ok());
        let if_damaged = |name: String| self.is_damaged(&name).then_some(name);
        let damaged = ask_each(names.filter(is_transient), if_damaged)
            .into_iter()
            .flatten();
        Vec::from_iter(damaged.map(replace))
    }

    /// Deletes the stored calls. The server must be stopped.
    pub fn discard(&self) -> Result<(), String> {
        let remove = || {
            self.remove_with_journal(CALLS)?;
            Entry::of(&self.dir.join(CALLS))?.dir.sync()
        };
        remove().map_err(|error| format!("cannot delete {CALLS}: {error}"))
    }

    /// Replaces the server's table of calls with the stored one, and returns those calls. The server
    /// must be stopped.
    pub fn load(&self) -> Result<Vec<Call>, String> {
        let calls = self.dir.join(CALLS);
        let sql = format!(
            "PRAGMA synchronous = OFF; ATTACH '{}' AS kept; PRAGMA kept.journal_mode = PERSIST;
             BEGIN;
             CREATE TABLE IF NOT EXISTS kept.legs ({COLUMNS}, UNIQUE (uuid));
             CREATE TABLE IF NOT EXISTS recovery ({COLUMNS});
             {KEEP_ROUTE};
             DELETE FROM recovery;
             INSERT INTO recovery SELECT * FROM legs WHERE uuid != '{UNUSED}';
             UPDATE recovery SET metadata = replace(metadata, '</variables>', '{APPEND}</variables>');
             REPLACE INTO legs (uuid) VALUES ('{UNUSED}');
             COMMIT;
             SELECT json_array(uuid, metadata) FROM recovery",
            calls.display()
        );
        self.run(CORE, &sql).map(|output| calls_in(&output))
    }

    /// Repairs the calls that were just loaded. After a failure, the server finds them unchanged.
    pub fn repair(&self, calls: &mut [Call]) -> Result<(), String> {
        calls.iter_mut().for_each(Call::repair);
        let legs = calls.iter().flat_map(|call| &call.legs);
        let mut sql = "PRAGMA synchronous = OFF; BEGIN;\n".to_owned();
        for leg in legs.filter(|leg| leg.dialog.is_some()) {
            let [id, xml] = [&leg.row.id, &leg.row.xml].map(|text| text.replace('\'', "''"));
            // The server recovers in the order of the rows.
            sql += &format!(
                "UPDATE recovery SET rowid = (SELECT max(rowid) + 1 FROM recovery), \
                 metadata = '{xml}' WHERE uuid = '{id}';\n"
            );
        }
        self.run(CORE, &(sql + "COMMIT")).map(drop)
    }

    /// Returns the stored calls.
    pub fn calls(&self) -> Result<Vec<Call>, String> {
        let output = self.run(CALLS, "SELECT json_array(uuid, metadata) FROM legs");
        output
            .map(|output| calls_in(&output))
            .map_err(|why| format!("{CALLS} cannot be read ({why})"))
    }

    /// Returns the time of the last change, or `None` without a store.
    pub fn changed_at(&self) -> Option<SystemTime> {
        self.dir
            .join(CALLS)
            .symlink_metadata()
            .ok()?
            .modified()
            .ok()
    }

    /// Returns the ids of the stored legs.
    pub fn legs(&self) -> Result<BTreeSet<String>, String> {
        let output = self.run(CALLS, "SELECT 'leg ' || uuid FROM legs");
        let output = output.map_err(|why| format!("{CALLS} cannot be read ({why})"))?;
        let ids = output.lines().filter_map(|line| line.strip_prefix("leg "));
        Ok(ids.map(str::to_owned).collect())
    }
}

/// Reads one JSON array for each row. The other lines are the results of pragmas.
fn rows_in(output: &str) -> Vec<Row> {
    let row = |line| {
        let (id, xml): (_, Option<String>) = serde_json::from_str(line).ok()?;
        Some(Row {
            id,
            xml: xml.unwrap_or_default(),
        })
    };
    output.lines().filter_map(row).collect()
}

fn calls_in(output: &str) -> Vec<Call> {
    Call::all(
        rows_in(output),
        UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
    )
}

#[cfg(test)]
mod tests;
