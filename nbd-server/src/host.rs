//! The operating system: files, mounts, block devices, locks, sockets, programs and the clock.
//! Nothing here knows the config.

pub mod account;
pub(crate) mod alarms;
pub mod atomic_file;
pub mod child;
pub(crate) mod disk_probe;
pub mod early_start;
pub mod lock_file;
pub(crate) mod memo;
pub(crate) mod nbd_client;
pub mod net;
pub(crate) mod own_address;
pub mod packages;
pub mod path_watch;
pub mod program;
pub mod runner;
pub(crate) mod send_queues;
pub(crate) mod service_units;
pub mod settings;
pub mod shell;
pub(crate) mod small_file;
pub(crate) mod threads;
pub(crate) mod ticks;
pub(crate) mod unit_properties;
pub(crate) mod units;
pub mod unix;
pub(crate) mod waiting;
pub(crate) mod worker;

pub use data_path::host::{bounded, inspect, lock, loops, lossy};
pub(crate) use data_path::host::{
    cached, clock, cpu_budget, durable, file_id, hang_up, mount_table, mounts,
};

/// Returns the host name, which is the default node name.
///
/// # Errors
/// Returns the system's error.
pub fn name() -> nix::Result<String> {
    nix::unistd::gethostname().map(|name| name.to_string_lossy().into_owned())
}
