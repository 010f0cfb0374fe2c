//! FreeSWITCH, as its packages install it: its [`settings`], its [`console`] and its [`store`] of calls.

pub(crate) mod console;
pub(crate) mod loaded;
pub(crate) mod settings;
pub(crate) mod store;
mod xml;

use nbd_server::internal::config::Declared;

pub(crate) const UNIT: &str = "freeswitch.service";
pub(crate) const SETTINGS_DIR: &str = "/etc/freeswitch";
pub(crate) const DATABASE_DIR: &str = "/var/lib/freeswitch/db";
/// The beginning of each report about a fault of the recovery.
pub(crate) const NOT_RECOVERED: &str = "calls would not be recovered";

pub(crate) fn is_part_of(service: &Declared) -> bool {
    service.units.iter().any(|unit| unit == UNIT)
}
