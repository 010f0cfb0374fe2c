//! The stable name of a volume's writable device: `/dev/replicator/RESOURCE/VOLUME`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use repl_base::system::paths::entries_in;
use repl_base::system::systemd;
use repl_cluster::config::Config;

const DIR: &str = "/dev/replicator";

/// Returns `None` for a config that no unit reads, because a trial must not change the host.
pub(super) fn of(config: &Config, volume: &str) -> Option<PathBuf> {
    systemd::repld_unit(config).map(|_| Path::new(DIR).join(&config.resource).join(volume))
}

/// The device works without its name, so a failure is only a warning.
pub(super) fn give(name: &Path, device: &Path) {
    let link = || -> io::Result<()> {
        name.parent().map_or(Ok(()), fs::create_dir_all)?;
        let _ = fs::remove_file(name);
        std::os::unix::fs::symlink(device, name)
    };
    if let Err(error) = link() {
        let name = name.display();
        eprintln!("replctl: warning: cannot create {name}: {error}");
    }
}

/// Removes the name of a device, if it has one.
pub(super) fn remove(device: &Path) {
    let names = entries_in(DIR).flat_map(|resource| entries_in(resource.path()));
    for name in names.map(|name| name.path()) {
        if fs::read_link(&name).is_ok_and(|target| target == device) {
            let _ = fs::remove_file(&name);
            // The directories go with their last name.
            let _ = name
                .ancestors()
                .skip(1)
                .take(2)
                .try_for_each(fs::remove_dir);
        }
    }
}
