//! Checks the traits of the platform under which the promises do not hold, or are not tested.

use std::path::Path;

use repl_base::system::paths::text_or_empty;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;

/// `docs/guides/install.md` states these two requirements.
const LINUX_MIN: (u32, u32) = (6, 1);
/// The kernel of RHEL 9.3. RHEL 9 stays at Linux 5.14, and adds newer features to its builds.
const RHEL_9_MIN: [u32; 4] = [5, 14, 0, 362];

/// Returns the text of a file, which is empty if the file does not exist.
fn read(root: &Path, name: &str) -> Result<String, Problem> {
    let text = text_or_empty(root.join(name)).map(|text| text.trim().to_owned());
    text.map_err(|error| Problem::unchecked(&format!("/{name}"), error))
}

pub(super) fn kernel(root: &Path) -> Option<Problem> {
    let release = match read(root, "proc/sys/kernel/osrelease") {
        Ok(release) => Some(release).filter(|release| is_too_old(release))?,
        Err(unchecked) => return Some(unchecked),
    };
    let (major, minor) = LINUX_MIN;
    let seen = format!("Linux {release} is older than {major}.{minor}, and is not tested");
    let remedy = kernel_remedy(&read(root, "etc/os-release").unwrap_or_default());
    Some(Problem::warning(Code::RiskyHost, seen).fix(remedy))
}

pub(super) fn selinux(root: &Path) -> Option<Problem> {
    let seen = "SELinux is enforcing, so a confined program can break the NBD device";
    let remedy = "run setenforce 0, and set SELINUX=permissive in /etc/selinux/config";
    read(root, "sys/fs/selinux/enforce").map_or_else(Some, |mode| {
        (mode == "1").then(|| Problem::warning(Code::RiskyHost, seen).fix(remedy))
    })
}

fn is_too_old(release: &str) -> bool {
    let numbers = Vec::from_iter(
        release
            .split(['.', '-'])
            .map_while(|part| part.parse::<u32>().ok()),
    );
    match numbers[..] {
        _ if release.contains(".el9") => numbers[..] < RHEL_9_MIN[..],
        [major, minor, ..] => (major, minor) < LINUX_MIN,
        _ => false,
    }
}

/// Returns the way to a newer kernel on the distribution with this `/etc/os-release`.
fn kernel_remedy(os_release: &str) -> &'static str {
    let has = |keys: &[&str], word: &str| {
        let pairs = os_release.lines().filter_map(|line| line.split_once('='));
        let mut values = pairs.filter(|(key, _)| keys.contains(key));
        values.any(|(_, value)| value.split([' ', '"', '\'']).any(|own| own == word))
    };
    if has(&["ID", "ID_LIKE"], "rhel") {
        "update this host to version 9.3 or later of its distribution, and reboot"
    } else if has(&["UBUNTU_CODENAME"], "jammy") {
        "run apt install linux-generic-hwe-22.04, and reboot"
    } else {
        "install a newer kernel, and reboot"
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_way_to_a_newer_kernel_suits_the_distribution() {
        for (os_release, expected) in [
            ("ID=\"rhel\"\nID_LIKE=\"fedora\"", "9.3"),
            ("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"", "9.3"),
            ("ID=ubuntu\nUBUNTU_CODENAME=jammy", "hwe-22.04"),
            ("ID=ubuntu\nUBUNTU_CODENAME=focal", "a newer kernel"),
            ("ID=debian", "a newer kernel"),
        ] {
            assert!(
                super::kernel_remedy(os_release).contains(expected),
                "{os_release}"
            );
        }
    }

    #[test]
    fn a_setting_that_cannot_be_read_does_not_pass() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(super::selinux(root.path()), None);
        std::fs::create_dir_all(root.path().join("sys/fs/selinux/enforce")).unwrap();
        let problem = super::selinux(root.path()).unwrap();
        assert_eq!(problem.code, super::Code::Unreadable);
    }

    #[test]
    fn an_old_kernel_and_an_enforcing_selinux_are_named() {
        for (release, enforce, expected) in [
            ("5.14.0-284.11.1.el9_2.x86_64", "1", "kernel selinux"),
            ("5.14.0-362.8.1.el9_3.x86_64", "0", ""),
            ("5.14.0-427.el9.x86_64", "1", "selinux"),
            ("4.18.0-553.el8_10.x86_64", "0", "kernel"),
            ("5.15.0-1080-aws", "0", "kernel"),
            ("6.0.19\n", "0", "kernel"),
            ("6.1.0-40-amd64", "0", ""),
            ("7.0-rc1", "1", "selinux"),
        ] {
            let root = tempfile::tempdir().unwrap();
            for (dir, file, text) in [
                ("proc/sys/kernel", "osrelease", release),
                ("sys/fs/selinux", "enforce", enforce),
            ] {
                std::fs::create_dir_all(root.path().join(dir)).unwrap();
                std::fs::write(root.path().join(dir).join(file), text).unwrap();
            }
            let found = [
                super::kernel(root.path()).map(|_| "kernel"),
                super::selinux(root.path()).map(|_| "selinux"),
            ];
            let found = Vec::from_iter(found.into_iter().flatten());
            assert_eq!(found.join(" "), expected, "{release}");
        }
    }
}
