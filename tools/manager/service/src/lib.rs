//! The facts about a protected service: its units, processes, containers, files and backups, and the
//! protocols of its servers. The failover, `check` and the operator's verbs build on them.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#[macro_use]
extern crate repl_base;

pub mod audit;
pub mod backups;
pub mod containers;
pub mod databases;
pub mod files;
pub mod filter;
pub mod groups;
pub mod holes;
pub mod hosts;
pub mod lingering;
pub mod listeners;
pub mod local;
pub mod manifest;
pub mod offer;
pub mod pidfd;
pub mod ports;
pub mod processes;
pub mod protocols;
pub mod record;
pub mod required_settings;
pub mod shares;
pub mod systems;
#[cfg(test)]
mod tests;
pub mod uncopied;
pub mod units;
pub mod update_step;
pub mod view;

use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use repl_cluster::host::clock;
use supervisor::Moment;

/// Reads the clock, which the crate of [`Moment`] must not do.
pub trait Clock {
    fn now() -> Self;
}

impl Clock for Moment {
    fn now() -> Self {
        Self(Duration::from_nanos(clock::now().0))
    }
}

/// Writes one line to the log.
pub fn say(text: &str) {
    eprintln!("replctl: {}", repl_base::text::line(text));
}

/// Like [`say`], for a fault. The line is a warning in systemd's journal.
pub fn warn(text: &str) {
    repl_base::text::log(repl_base::text::Priority::Warning, text);
}

/// Returns `text` as one part of a path, a query or a row of FreeSWITCH.
fn percent_encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}
