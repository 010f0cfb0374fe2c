//! The software without which a host cannot take over: an NBD client, and the agents and units of
//! Pacemaker's resources.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::admin::Problem;
use crate::admin::{Advice, Code};
use crate::host::packages::how_to_install;

/// One piece of software, or a place for it. Older versions cannot read a fact with a further variant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Need {
    /// A program in `PATH`.
    Program(String),
    /// A unit of systemd, by its full name.
    Unit(String),
    /// The script of a resource agent, or an init script.
    Agent(PathBuf),
    /// A module of the running kernel.
    Module(String),
    /// The directory on which a volume is mounted. The agent creates it, unless a file is in the way.
    MountPoint(PathBuf),
}

impl Need {
    /// The problem of a host that lacks this.
    #[must_use]
    pub fn problem(&self, host: &str) -> Problem {
        let (what, step) = match self {
            Self::Program(name) => (format!("the program {name}"), how_to_install(name)),
            Self::Unit(name) => (
                format!("the unit {name}"),
                Some("install its package as on the other hosts, or unmask it".to_owned()),
            ),
            Self::Agent(path) => (format!("the agent {}", path.display()), None),
            Self::Module(name) => (
                format!("the kernel module {name}"),
                Some(format!(
                    "install it or a kernel that has it, let no line in /etc/modprobe.d disable it, \
                     and run modprobe {name}"
                )),
            ),
            Self::MountPoint(path) => (
                format!("the directory {}", path.display()),
                Some("move away the file that has its name".to_owned()),
            ),
        };
        let step = step.unwrap_or_else(|| {
            "install it as on the other hosts, or make it executable".to_owned()
        });
        let seen = format!("{host} lacks {what}, so it could not start the service");
        let problem = Problem::warning(Code::ServiceUnfit, seen).on(host);
        problem.with([Advice::manual(host, step)])
    }
}

/// A way to make a block device of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    /// The kernel's client.
    Kernel,
    /// nbdfuse and a loop device.
    Fuse,
}

impl Client {
    pub(crate) const ALL: [Self; 2] = [Self::Kernel, Self::Fuse];

    /// Returns the client that the name of a device asks for.
    #[must_use]
    pub fn of(device: &Path) -> Self {
        match device.to_string_lossy().starts_with("/dev/nbd") {
            true => Self::Kernel,
            false => Self::Fuse,
        }
    }

    /// The programs that attach and detach a device.
    #[must_use]
    pub fn programs(self) -> &'static [&'static str] {
        match self {
            Self::Kernel => &["nbd-client"],
            Self::Fuse => &["nbdfuse", "fusermount3", "losetup", "setsid"],
        }
    }

    /// [`Self::programs`] as needs, and the kernel's part of its client.
    pub fn needs(self) -> impl Iterator<Item = Need> {
        let programs = self.programs().iter();
        let module = (self == Self::Kernel).then(|| Need::Module("nbd".to_owned()));
        programs
            .map(|name| Need::Program((*name).to_owned()))
            .chain(module)
    }
}

/// The needs that a host knows of, and the software that it lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Equipment {
    /// The needs of Pacemaker's resources, or else those of the devices in use on this host.
    pub(crate) needs: BTreeSet<Need>,
    /// The absent ones among these, and among the needs of all clients.
    pub(crate) lacks: BTreeSet<Need>,
}
