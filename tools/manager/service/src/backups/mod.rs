//! The stored backups, which `backup` writes and `restore` reads, and what a host needs for them.

mod access;
pub mod cause;
pub mod choice;
pub mod damage;
pub mod description;
pub mod restic;
pub mod snapshot;
pub mod storage;

use repl_base::Failure;
use repl_base::system::programs;
use repl_cluster::config::Config;
use repl_cluster::config::backup::Method;

use restic::Repository;

pub const MOUNT_PROGRAMS: [&str; 2] = ["nbdfuse", "blkid"];

/// Checks that this host has the programs and files of `method`, and says what it has found.
pub fn check_method(method: &Method) -> Result<String, Failure> {
    match method {
        Method::Command { program, mount } => {
            if !mount.is_empty() {
                programs::require(&MOUNT_PROGRAMS)?;
            }
            if program.is_absolute() {
                repl_cluster::host::program::check(program).map_err(Failure::Failed)?;
            }
            Ok(format!("{} can be run", program.display()))
        }
        Method::Restic { file, .. } => {
            programs::require(&MOUNT_PROGRAMS)?;
            Ok(format!(
                "restic is set up for {}",
                Repository::from_file(file)?.place()
            ))
        }
    }
}

/// Names the volumes that a command which copies mounted files does not get.
pub fn unmounted(config: &Config, method: &Method) -> Option<String> {
    let Method::Command { mount, .. } = method else {
        return None;
    };
    let left_out = config
        .volumes
        .iter()
        .filter(|v| !mount.is_empty() && !mount.contains(&v.name));
    let names = Vec::from_iter(left_out.map(|volume| volume.name.as_str())).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "the backup leaves out {names}, unless its command copies images: extend mount \
                 under [backup]"
        )
    })
}
