//! Hands the rows in FreeSWITCH's databases over to a server with another `switchname`.
//!
//! A server lists, pings and expires only the registrations that have its own name. It also keeps
//! counting another name's calls against each limit.

use repl_base::nodes::queries::ask_each;
use repl_base::system::paths::entries_in;

use super::{CORE, Store};

/// Lists each column with a `switchname`. The core's other tables are rebuilt at each start.
const COLUMNS: &str = "
    SELECT t.name, c.name FROM sqlite_master t, pragma_table_info(t.name) c
    WHERE t.type = 'table' AND c.name IN ('hostname', 'orig_hostname') AND (t.name GLOB 'sip_*'
        OR t.name IN ('registrations', 'aliases', 'limit_data', 'fifo_outbound'))";

fn has_owned_rows(file: &str) -> bool {
    [CORE, "call_limit.db", "fifo.db"].contains(&file)
        || file.starts_with("sofia_reg_") && file.ends_with(".db")
}

impl Store {
    /// Gives all rows the name `host`, which must need no escaping. The server must be stopped.
    pub fn hand_over(&self, host: &str) -> Result<(), String> {
        let update = |line: &str| {
            let (table, column) = line.split_once('|')?;
            Some(format!(
                "UPDATE [{table}] SET {column} = '{host}' WHERE {column} NOT IN ('{host}', '');"
            ))
        };
        let in_file = |file: String| {
            let failed = |why| format!("the rows of {file} keep another host's name: {why}");
            let columns = self.run(&file, COLUMNS).map_err(failed)?;
            let updates = String::from_iter(columns.lines().filter_map(update));
            self.run(&file, &format!("BEGIN; {updates} COMMIT"))
                .map(drop)
                .map_err(failed)
        };
        let files = entries_in(&self.dir).filter_map(|entry| entry.file_name().into_string().ok());
        ask_each(files.filter(|file| has_owned_rows(file)), in_file)
            .into_iter()
            .collect()
    }
}
