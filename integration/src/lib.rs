//! Shared code for the tests that run real processes.
//!
//! A [`Scene`] is a small cluster on loopback, with an oracle for the contents of each volume. The
//! tests are in `tests/`, and are named after the property that they check. `real/` has the scripts
//! that use third-party programs, and `test.sh all` runs everything.

mod build;
mod checked_io;
mod device;
mod disk;
pub mod machine;
mod network;
pub mod pages;
pub mod past;
mod reader;
mod rng;
mod scene;
mod skip;

pub use build::{BuildError, PROGRAMS_DIR, build_programs, programs};
pub use device::Device;
pub use disk::{Disk, FailAt};
pub use network::Network;
pub use reader::read_until;
pub use rng::{Rng, test_seed};
pub use scene::{BOUND, MEMORY, MIB, Scene, await_disconnect, roomy, small};
pub use skip::{has_xz, report_skip};
