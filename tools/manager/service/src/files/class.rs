//! Decides from its path whether a file is carried, compared or local.

use std::path::{Path, PathBuf};

use repl_cluster::config::Node;
use repl_cluster::manager::config::service::{ServiceConfig, is_host_identity};

use crate::systems::roots;

/// The service can lose the files in these directories.
const SCRATCH_DIRS: &[&str] = &[
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/tmp",
    "/var/run",
    "/var/lock",
    "/var/tmp",
    "/var/lib/sss",
    "/var/lib/sudo",
];
/// The same holds for these, but the directories in them outlast a boot.
const OUTPUT_DIRS: &[&str] = &["/var/backups", "/var/cache", "/var/log"];
const SCRATCH_EXTENSIONS: &[&str] = &["log", "pid", "lock", "tmp"];
/// Each host delivers its own mail. A mail program runs as a child of the service.
const MAIL_QUEUES: &[&str] = &[
    "/var/mail",
    "/var/spool/mail",
    "/var/spool/postfix",
    "/var/spool/exim4",
    "/var/spool/exim",
    "/var/spool/mqueue",
    "/var/spool/mqueue-client",
    "/var/spool/clientmqueue",
    "/var/spool/nullmailer",
    "/var/spool/dma",
    "/var/spool/smtpd",
];
const NAME_AND_NETWORK: &[&str] = &[
    "/etc/hostname",
    "/etc/hosts",
    "/etc/mailname",
    "/etc/machine-id",
    "/etc/resolv.conf",
    "/etc/host.conf",
    "/etc/gai.conf",
    "/etc/nsswitch.conf",
    "/etc/network",
    "/etc/netplan",
    "/etc/NetworkManager",
    "/etc/systemd/network",
    "/etc/sysconfig/network",
    "/etc/sysconfig/network-scripts",
    "/etc/ssl/certs/ssl-cert-snakeoil.pem",
    "/etc/ssl/private/ssl-cert-snakeoil.key",
];
const HOST_STATE: &[&str] = &[
    "/boot",
    "/etc/fstab",
    "/etc/mtab",
    "/etc/adjtime",
    "/etc/alternatives",
    "/etc/apt",
    "/etc/selinux",
    "/usr/lib/locale",
    "/usr/lib/modules",
    "/usr/lib/sysimage",
    "/var/lib/apt",
    "/var/lib/dpkg",
    "/var/lib/rpm",
    "/var/lib/dbus",
    "/var/lib/systemd",
    "/var/lib/snmp",
    "/var/lib/net-snmp",
    "/var/lib/logrotate",
    "/var/lib/docker",
    "/var/lib/containers",
    "/var/lib/fail2ban",
    "/var/lib/replicator",
];
/// Other programs use these files too, so the advice for a difference is a copy.
const SHARED_DIRS: &[&str] = &[
    "/usr/bin",
    "/usr/sbin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/share",
    "/usr/local/lib",
    "/etc/systemd",
    "/etc/localtime",
    "/etc/timezone",
    "/etc/environment",
    "/etc/default/locale",
    "/etc/profile",
    "/etc/profile.d",
];
/// Calls do not need these settings, and hosts may have good reasons to differ in them.
const MAIL_SETTINGS: &[&str] = &[
    "/etc/exim4",
    "/etc/exim",
    "/var/lib/exim4",
    "/etc/postfix",
    "/etc/mail",
    "/etc/aliases",
    "/etc/aliases.db",
];
/// The starts of the names of mail programs, and of their packages.
const MAILERS: [&str; 7] = [
    "exim",
    "postfix",
    "postdrop",
    "sendmail",
    "msmtp",
    "ssmtp",
    "nullmailer",
];
pub(super) const CRON_DIR: &str = "/etc/cron.d";
pub(super) const RENEWAL_DIR: &str = "/etc/letsencrypt/renewal";
const JOB_DIRS: &[&str] = &[
    "/var/spool/cron",
    CRON_DIR,
    "/etc/cron.hourly",
    "/etc/cron.daily",
    "/etc/cron.weekly",
    "/etc/cron.monthly",
    RENEWAL_DIR,
];

pub fn is_below(path: &Path, dirs: impl IntoIterator<Item = impl AsRef<Path>>) -> bool {
    dirs.into_iter().any(|dir| path.starts_with(dir))
}

/// Whether the path is at, below or above one of the others.
pub(crate) fn overlaps(path: &Path, others: impl IntoIterator<Item = impl AsRef<Path>>) -> bool {
    let mut others = others.into_iter();
    others.any(|other| path.starts_with(&other) || other.as_ref().starts_with(path))
}

pub(crate) fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension()
        .is_some_and(|own| extensions.iter().any(|known| own == *known))
}

/// Whether the path is of a log, a cache, a temporary file or waiting mail.
pub(crate) fn is_scratch(path: &Path) -> bool {
    is_below(path, SCRATCH_DIRS)
        || is_for_output(path)
        || servers::all().any(|profile| is_below(path, profile.scratch))
        || is_below(path, MAIL_QUEUES)
        || has_extension(path, SCRATCH_EXTENSIONS)
}

pub(super) fn is_for_output(path: &Path) -> bool {
    is_below(path, OUTPUT_DIRS)
}

/// Whether a program, a package or a directory with this name belongs to a mail server.
pub(super) fn is_mailer(name: &str) -> bool {
    MAILERS.iter().any(|start| name.starts_with(start))
}

/// Whether the path is inside a directory of `local`, whose files can be countless.
pub(super) fn is_in_local_directory(service: &ServiceConfig, path: &Path) -> bool {
    path.parent()
        .is_some_and(|dir| is_below(dir, &service.local))
}

/// Whether another host's copy could break this host's boot or network. Hosts may share their resolver.
pub(super) fn is_of_one_host(path: &Path) -> bool {
    !is_below(path, ["/etc/hosts", "/etc/resolv.conf"])
        && overlaps(path, NAME_AND_NETWORK.iter().chain(HOST_STATE))
}

/// Whether a directory holds only the host's own state.
pub(super) fn is_of_host(dir: &Path) -> bool {
    is_scratch(dir) || is_below(dir, HOST_STATE)
}

/// Whether a program makes this file again by itself.
pub(super) fn is_generated(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let dirs = ["__pycache__", ".cache", ".pm2", ".npm", ".gnupg", ".rnd"];
    has_extension(path, &["cache"])
        || name.contains(".log.")
        || name.contains(".log-")
        || name.starts_with('.') && name.ends_with("history")
        || path.iter().any(|name| dirs.iter().any(|dir| name == *dir))
}

/// Whether an editor or a package manager has left this copy, which no server reads.
pub(super) fn is_leftover(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    has_extension(
        path,
        &[
            "swp", "swx", "swo", "bak", "orig", "old", "save", "rpmnew", "rpmsave",
        ],
    ) || name.ends_with(['~', '#'])
        || name.contains(".dpkg-")
        || name.contains(".ucf-")
}

/// Whether the file's presence makes a host run something. Only the active host has a carried one.
pub fn is_job(path: &Path) -> bool {
    is_below(path, JOB_DIRS)
}

pub(super) fn is_mail_setting(path: &Path) -> bool {
    is_below(path, MAIL_SETTINGS)
}

pub(super) fn is_shared(path: &Path) -> bool {
    is_below(path, SHARED_DIRS)
        || servers::all().any(|profile| is_below(path, profile.shared_settings))
            && !is_below(path, servers::carried_settings())
        || is_mail_setting(path)
}

/// Returns the place of an account's crontab on this kind of system.
pub(super) fn crontab_of(account: &str) -> PathBuf {
    match Path::new("/etc/debian_version").exists() {
        true => Path::new("/var/spool/cron/crontabs").join(account),
        false => Path::new("/var/spool/cron").join(account),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The path is on a volume.
    Replicated,
    Carried,
    Compared,
    /// The text is the reason.
    Local(&'static str),
}

/// The service on one host.
#[derive(Clone, Copy)]
pub struct Site<'a> {
    pub node: &'a Node,
    pub service: &'a ServiceConfig,
}

impl<'a> Site<'a> {
    /// Returns the entry of `carry` that covers a path.
    pub fn carried_root(self, path: &Path) -> Option<&'a PathBuf> {
        self.service
            .carry
            .iter()
            .find(|root| path.starts_with(root))
    }

    pub fn class_of(self, path: &Path) -> Class {
        let (service, node) = (self.service, self.node);
        let is_own_program = ["replctl", "repld"].iter().any(|name| path.ends_with(name));
        Class::Local(match () {
            () if is_below(path, roots(service)) => return Class::Replicated,
            () if is_host_identity(path) => "the host's accounts and keys",
            () if is_own_program || is_below(path, [&node.data_dir, &node.run_dir]) => {
                "a file of this node"
            }
            () if is_below(path, &service.carry) => return Class::Carried,
            () if is_below(path, &service.local) => "listed under local",
            () if is_below(path, &service.compare) => return Class::Compared,
            () if is_below(path, servers::licence_directories()) => "a licence for one machine",
            () if is_below(path, NAME_AND_NETWORK) => "the host's name and network",
            () if is_below(path, HOST_STATE) => "the host's own state",
            () if is_below(path, MAIL_QUEUES) => "the mail queue",
            () if is_scratch(path) || is_generated(path) => "a log, a cache or a temporary file",
            () => return Class::Compared,
        })
    }
}
