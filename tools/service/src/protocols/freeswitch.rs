//! FreeSWITCH, as its packages install it: its [`settings`], its [`console`] and its [`store`] of calls.

mod bye;
pub mod console;
mod dialog;
pub mod fusionpbx;
pub mod loaded;
mod offer;
mod repair;
pub(crate) mod returns;
mod row;
pub mod settings;
pub mod store;
pub(super) mod update;
mod xml;

use nbd_server::internal::config::Declared;
use servers::freeswitch::COUNT_COMMAND;
pub use servers::freeswitch::{DATABASE_DIR, SETTINGS_DIR, UNIT};

use super::{CallConsole, total};

pub fn is_part_of(service: &Declared) -> bool {
    service.units.iter().any(|unit| unit == UNIT)
}

impl CallConsole for console::Console {
    fn show_calls(&mut self, _: bool) -> Option<String> {
        self.ask(COUNT_COMMAND).ok()
    }

    fn count_in(&self, output: &str) -> Option<u32> {
        total(output, " total")
    }
}
