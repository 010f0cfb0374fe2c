//! Checks the traits of the platform under which the promises do not hold, or are not tested.

use std::path::Path;

use nbd_server::config::Node;
use repl_base::ui::explain::Code;
use repl_volume::attach;

use super::{Line, snapshot_risk, warning};

/// `docs/guides/install.md` states these two requirements.
const LINUX_MIN: (u32, u32) = (6, 1);
/// The kernel of RHEL 9.3. RHEL 9 stays at Linux 5.14, and adds newer features to its builds.
const RHEL_9_MIN: [u32; 4] = [5, 14, 0, 362];

/// `has_service` tells whether this host can get the service of `[service]`.
pub(super) fn check(node: &Node, has_service: bool) -> Vec<Line> {
    let mut findings = of_kernel("/".as_ref());
    findings.extend(snapshot_risk(node).map(|text| warning("snapshot", Code::RiskyHost, text)));
    if has_service {
        findings.extend(fuse_risk(node).map(|text| warning("client", Code::RiskyHost, text)));
    }
    findings
}

/// A running service keeps its device after the kernel's client is installed.
fn fuse_risk(node: &Node) -> Option<String> {
    let effect = "so a restart of repld would end its calls";
    match attach::why_fuse() {
        Some(why) => Some(format!("the service would use nbdfuse, {effect}: {why}")),
        None => attach::uses_fuse(node).then(|| {
            format!(
                "the service still uses nbdfuse, {effect}: it gets the kernel's client at its \
                 next start here, as in replctl drill"
            )
        }),
    }
}

fn of_kernel(root: &Path) -> Vec<Line> {
    let read = |path| {
        std::fs::read_to_string(root.join(path))
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    let (release, mut findings) = (read("proc/sys/kernel/osrelease"), Vec::new());
    if is_too_old(&release) {
        let (major, minor) = LINUX_MIN;
        let remedy = kernel_remedy(&read("etc/os-release"));
        let text =
            format!("Linux {release} is older than {major}.{minor}, and is not tested: {remedy}");
        findings.push(warning("kernel", Code::RiskyHost, text));
    }
    if read("sys/fs/selinux/enforce") == "1" {
        let text = "SELinux is enforcing, so a confined program can break the NBD device: run setenforce 0, \
                    and set SELINUX=permissive in /etc/selinux/config";
        findings.push(warning("selinux", Code::RiskyHost, text));
    }
    findings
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
            let found = Vec::from_iter(
                super::of_kernel(root.path())
                    .iter()
                    .map(|finding| finding.what),
            );
            assert_eq!(found.join(" "), expected, "{release}");
        }
    }
}
