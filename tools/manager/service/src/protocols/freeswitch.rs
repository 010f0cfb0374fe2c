//! FreeSWITCH, as its packages install it: its [`settings`], its [`console`] and its [`store`] of calls.

mod bye;
pub mod console;
mod count;
mod dialog;
pub mod fusionpbx;
pub mod loaded;
mod offer;
mod repair;
pub mod returns;
pub mod risks;
mod row;
pub mod settings;
pub mod store;
mod xml;

use repl_cluster::manager::config::service::ServiceConfig;
pub use servers::freeswitch::{DATABASE_DIR, SETTINGS_DIR, UNIT};

use super::{CallConsole, total};

pub fn is_part_of(service: &ServiceConfig) -> bool {
    service.units.iter().any(|unit| unit == UNIT)
}

/// Returns this host's name, without the characters that XML or SQL would have to escape.
pub fn host_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    name.to_string_lossy()
        .replace(|c: char| !c.is_ascii_graphic() || "\"'&<".contains(c), "")
}

impl CallConsole for console::Console {
    fn show_calls(&mut self, _: bool) -> Option<String> {
        self.ask(count::LIST_COMMAND).ok()
    }

    fn count_in(&self, output: &str) -> Option<u32> {
        count::calls_in(output).or_else(|| total(output, " total"))
    }
}
