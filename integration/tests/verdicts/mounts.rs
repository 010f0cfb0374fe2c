//! A volume that the operator has mounted by hand. The advice must end with that mount working.

use std::time::Duration;

use crate::machine::Machine;
use crate::plan::Node;
use crate::site::Site;
use crate::verdict::{self, Health};
use crate::{Outcome, declared, trace};

pub(crate) const SECTION: &str = "\n[[volume]]\nname = \"files\"\nsize = \"8MiB\"\n";

/// Makes the file system meet an error.
pub(crate) const BREAK: &str = "device=$(findmnt -no SOURCE /run/files) && \
    echo test > /sys/fs/ext4/$(basename $(realpath $device))/trigger_fs_error";

/// How long the other hosts may take to learn of a mount.
const SPREAD: Duration = Duration::from_secs(2);

pub(crate) fn set_up(site: &Site, primary: Node) -> Outcome {
    site.demand(primary, declared::FORMAT)?;
    site.demand(
        primary,
        "replctl attach files /run/files.dev && mkdir /run/files && \
         mount -o errors=remount-ro /run/files.dev /run/files && \
         echo kept | dd of=/run/files/first conv=fsync",
    )?;
    verdict::await_health(site, Health::Ok)?;
    std::thread::sleep(SPREAD);
    Ok(())
}

/// Checks that only the Primary has the mount, with its file, and that it takes writes. Then unmounts
/// it, which is no fault.
pub(crate) fn expect_working(site: &Site, primary: Option<Node>) -> Outcome {
    let primary = primary.ok_or("the verdict is ok without a Primary")?;
    let has_mount = |host: &&Node| site.machine(host).run("findmnt /run/files").code == 0;
    let hosts = Vec::from_iter(site.layout.hosts().iter().filter(has_mount));
    if hosts != [&primary] {
        return Err(format!("{primary} serves, but the mount is on {hosts:?}"));
    }
    trace("the volume is mounted again");
    site.demand(
        primary,
        "grep kept /run/files/first && echo more | dd of=/run/files/second conv=fsync && \
         umount /run/files && replctl detach /run/files.dev",
    )?;
    verdict::await_health(site, Health::Ok)
}

/// Removes the mount after a power cut, because the machines share a kernel.
pub(crate) fn clear_kernel(machine: &Machine) {
    if machine.path("/run/files").exists() {
        machine.run("umount -l /run/files; replctl detach --force /run/files.dev");
    }
}
