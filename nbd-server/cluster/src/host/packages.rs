//! The packages of the programs that we run.

/// Each program with its package on Debian and on RHEL.
const PACKAGES: [(&str, &str, &str); 16] = [
    ("cibadmin", "pacemaker-cli-utils", "pacemaker-cli"),
    ("nbd-client", "nbd-client", "nbd"),
    ("nbdfuse", "libnbd-bin", "nbdfuse"),
    ("fusermount3", "fuse3", "fuse3"),
    ("fuser", "psmisc", "psmisc"),
    ("losetup", "mount", "util-linux"),
    ("setsid", "util-linux", "util-linux"),
    ("modprobe", "kmod", "kmod"),
    ("resize2fs", "e2fsprogs", "e2fsprogs"),
    ("mkfs.ext4", "e2fsprogs", "e2fsprogs"),
    ("blkid", "util-linux", "util-linux"),
    ("restic", "restic", "restic"),
    ("mkfs.xfs", "xfsprogs", "xfsprogs"),
    ("sqlite3", "sqlite3", "sqlite"),
    ("rsync", "rsync", "rsync"),
    ("xfs_growfs", "xfsprogs", "xfsprogs"),
];

/// Returns the step that installs a program, if its package is known.
#[must_use]
pub fn how_to_install(program: &str) -> Option<String> {
    let (_, debian, rhel) = PACKAGES.iter().find(|(name, ..)| *name == program)?;
    Some(match debian == rhel {
        true => format!("install the package {debian}"),
        false => format!("install the package {debian} ({rhel} on RHEL)"),
    })
}
