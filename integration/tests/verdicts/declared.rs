//! The `[service]` of a state: a mounted volume, a virtual address, and two units.
//!
//! The unit `phones` relays the ledger's writes to another volume. Calls do not need the unit `web`.
//! Neither has a control group, so the packet filter is not tested here.

use std::path::Path;
use std::process::Command;

use crate::machine::{Machine, on_router};
use crate::plan::Network;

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

/// Returns [`SECTION`] with two more networks. The service always has a call, so it stays in place.
pub(crate) fn section_with_networks() -> String {
    let keys = r#"address = ["192.0.2.10/24", "198.51.100.10/24", "203.0.113.10/24"]
other_gateways = ["198.51.100.1"]
calls = "command:echo 1""#;
    SECTION.replace(r#"address = "192.0.2.10/24""#, keys)
}

/// Returns the command that takes a network from a host, or gives it back.
pub(crate) fn switch(network: Network, is_on: bool) -> &'static str {
    match (network, is_on) {
        (Network::Trunk, false) => "ip address del 198.51.100.1/32 dev lo",
        (Network::Trunk, true) => "ip address add 198.51.100.1/32 dev lo",
        (Network::Office, false) => "ip link set office-port down",
        (Network::Office, true) => "ip link set office-port up",
    }
}

/// Gives a host its links to the other networks. The host itself answers for the trunk's gateway.
pub(crate) fn equip_networks(machine: &Machine) {
    for (name, address) in [("trunk", "198.51.100.11/24"), ("office", "203.0.113.11/24")] {
        machine.must(&format!(
            "ip link add name {name} up type veth peer name {name}-port && \
             ip link set {name}-port up && ip address add {address} dev {name}"
        ));
    }
    machine.must(switch(Network::Trunk, true));
}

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
        ip address del 198.51.100.10/24 dev trunk; ip address del 203.0.113.10/24 dev office
        for link in /run/replicator/pbx/*.dev; do [ -L $link ] && replctl detach --force $link; done",
    );
}
