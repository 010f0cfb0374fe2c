//! The operating system: files, mounts, block devices, locks, sockets, programs and the clock.
//! Nothing here knows the config.

pub mod actor;
pub mod alarms;
pub mod atomic_file;
pub mod child;
pub mod disk_probe;
pub mod journal;
pub mod lock_file;
pub mod memo;
pub mod nbd_client;
pub mod net;
pub(crate) mod own_address;
pub mod packages;
pub mod path_watch;
pub mod program;
pub mod runner;
pub mod send_queues;
pub mod shell;
pub(crate) mod small_file;
pub mod threads;
pub mod ticks;
pub mod unit_properties;
pub mod unix;
pub mod waiting;
pub mod worker;

pub use data_path::host::{
    bounded, cached, clock, cpu_budget, durable, file_id, fstab, hang_up, inspect, lock, loops,
    lossy, mount_table, mounts,
};

/// Returns the host name, which is the default node name.
///
/// # Errors
/// Returns the system's error.
pub fn name() -> nix::Result<String> {
    nix::unistd::gethostname().map(|name| name.to_string_lossy().into_owned())
}
