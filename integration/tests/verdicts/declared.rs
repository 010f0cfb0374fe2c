//! The `[service]` of a state: a mounted volume, a virtual address, and two units.
//!
//! The unit `phones` relays the ledger's writes to another volume. Calls do not need the unit `web`.
//! Neither has a control group, so the packet filter is not tested here.

use std::path::Path;
use std::process::Command;

use crate::machine::{Machine, on_router};

pub(crate) const SECTION: &str = r#"
[service]
mount = { files = "/var/lib/pbx" }
address = "192.0.2.10/24"
units = ["phones", "web"]
probe = "command:systemctl is-active phones"

[[volume]]
name = "files"
size = "8MiB"
"#;

/// Gives the volume its file system, on the Primary.
pub(crate) const FORMAT: &str = "mkfs.ext4 -q -b 4096 /run/files.img 8M && \
    nbdcopy /run/files.img 'nbd+unix:///files?socket=/run/replicator/pbx/nbd.sock'";

pub(crate) const REQUIREMENTS: &str = "root, loop devices, nbdfuse, nbdcopy and mkfs.ext4";

/// Returns whether this machine has the [`REQUIREMENTS`].
pub(crate) fn can_run() -> bool {
    let has = |program| Command::new(program).arg("-V").output().is_ok();
    nix::unistd::geteuid().is_root()
        && ["/dev/fuse", "/dev/loop-control"]
            .iter()
            .all(|device| Path::new(device).exists())
        && ["nbdfuse", "nbdcopy", "mkfs.ext4"].into_iter().all(has)
}

/// Hides the real machine's control groups from the machines that are created afterwards.
pub(crate) fn hide_control_groups() {
    on_router("mount -t tmpfs none /sys/fs/cgroup; touch /sys/fs/cgroup/cgroup.controllers");
}

/// Gives a host its link to the phones.
pub(crate) fn equip(machine: &Machine) {
    machine.must(
        "ip link add name phones up type veth peer name switch && ip link set switch up && \
         ip address add 192.0.2.11/24 dev phones",
    );
}

/// Removes the kernel's part of the service after a power cut, because the machines share a kernel.
pub(crate) fn clear_kernel(machine: &Machine) {
    // A host without the service has none of these.
    machine.run(
        "ip address del 192.0.2.10/24 dev phones; umount -l /var/lib/pbx
        for link in /run/replicator/pbx/*.dev; do [ -L $link ] && replctl detach --force $link; done",
    );
}
