//! The programs and kernel modules that `attach` and `detach` need.
//!
//! `attach` checks all of them first. Otherwise it could make a device that `detach` cannot remove.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::{Method, run};
use crate::Failure;

/// Each program with its package on Debian and on RHEL.
const PACKAGES: [(&str, &str, &str); 12] = [
    ("nbd-client", "nbd-client", "nbd"),
    ("nbdfuse", "libnbd-bin", "nbdfuse"),
    ("fusermount3", "fuse3", "fuse3"),
    ("losetup", "mount", "util-linux"),
    ("setsid", "util-linux", "util-linux"),
    ("dd", "coreutils", "coreutils"),
    ("modprobe", "kmod", "kmod"),
    ("resize2fs", "e2fsprogs", "e2fsprogs"),
    ("mkfs.ext4", "e2fsprogs", "e2fsprogs"),
    ("blkid", "util-linux", "util-linux"),
    ("rsync", "rsync", "rsync"),
    ("xfs_growfs", "xfsprogs", "xfsprogs"),
];

fn is_in(dir: &Path, program: &str) -> bool {
    let file = std::fs::metadata(dir.join(program));
    file.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

pub(super) fn is_in_path(program: &str) -> bool {
    // The C library searches these directories if there is no PATH.
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    std::env::split_paths(&path).any(|dir| is_in(&dir, program))
}

/// Returns a message that explains how to get a program that is not in `PATH`.
pub(super) fn missing(program: &str) -> String {
    let mut text = format!("{program} is not found");
    if let Some((_, debian, rhel)) = PACKAGES.iter().find(|(name, ..)| *name == program) {
        text += &format!(": install the package {debian}");
        if rhel != debian {
            text += &format!(" ({rhel} on RHEL)");
        }
    }
    // cron and plain `su` leave these directories out.
    let mut dirs = ["/usr/sbin", "/sbin"].into_iter();
    if let Some(dir) = dirs.find(|dir| is_in(Path::new(dir), program)) {
        text += &format!(", or add {dir} to PATH");
    }
    text
}

/// Refuses unless all of these programs are in `PATH`.
pub(crate) fn require_programs(programs: &[&str]) -> Result<(), Failure> {
    let absent = programs.iter().find(|program| !is_in_path(program));
    absent.map_or(Ok(()), |program| Err(Failure::Failed(missing(program))))
}

/// Refuses unless this host can both attach and detach a device with the given method.
pub(super) fn require(method: Method, device: &Path) -> Result<(), Failure> {
    let programs: &[&str] = match method {
        Method::Kernel => &["nbd-client", "dd"],
        _ => &["nbdfuse", "fusermount3", "losetup", "setsid", "dd"],
    };
    let absent = programs.iter().filter(|program| !is_in_path(program));
    let mut problems: Vec<_> = absent.map(|program| missing(program)).collect();
    if problems.is_empty() {
        problems.extend(missing_module(method, device));
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "{} cannot be attached: {}",
        device.display(),
        problems.join("; ")
    )))
}

/// Loads the method's kernel module if necessary. Returns the problem if it is still missing.
fn missing_module(method: Method, device: &Path) -> Option<String> {
    let (module, advice) = match method {
        Method::Kernel => ("nbd", "name a link such as /dev/pbx to use nbdfuse"),
        _ => ("fuse", "name /dev/nbd0 to use the kernel's NBD client"),
    };
    let is_loaded = || match method {
        // The module creates further devices on demand.
        Method::Kernel => device.exists() || Path::new("/sys/module/nbd").exists(),
        _ => Path::new("/dev/fuse").exists(),
    };
    if is_loaded() {
        return None;
    }
    let failure = run("modprobe", &[module.as_ref()]).err()?;
    Some(format!(
        "the kernel module {module} is not loaded ({failure}); install it, or {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn a_program_is_a_file_that_somebody_may_run() {
        let dir = tempfile::tempdir().unwrap();
        let file = std::fs::File::create(dir.path().join("file")).unwrap();
        for (mode, is_program) in [(0o666, false), (0o700, true), (0o601, true)] {
            file.set_permissions(PermissionsExt::from_mode(mode))
                .unwrap();
            assert_eq!(is_in(dir.path(), "file"), is_program, "{mode:o}");
        }
        std::fs::create_dir(dir.path().join("dir")).unwrap();
        assert!(!is_in(dir.path(), "dir") && !is_in(dir.path(), "missing"));
    }

    #[test]
    fn a_missing_program_names_the_package_on_rhel_only_if_that_differs() {
        assert!(missing("nbdfuse").contains("package libnbd-bin (nbdfuse on RHEL)"));
        assert!(missing("dd").contains("package coreutils") && !missing("dd").contains("RHEL"));
        assert_eq!(missing("no-such-program"), "no-such-program is not found");
    }
}
