//! The operating system: files and their sizes, block devices, mounts, locks and the clock.

pub mod bounded;
pub mod cached;
pub mod clock;
pub mod cpu_budget;
pub mod durable;
pub mod file_id;
pub mod fstab;
pub mod hang_up;
pub mod inspect;
pub mod lock;
pub mod loops;
pub mod lossy;
pub mod mount_table;
pub mod mounts;
pub mod size;
pub mod space;
