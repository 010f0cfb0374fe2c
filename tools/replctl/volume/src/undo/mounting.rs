//! How to mount a point beside the live volume, whose identifiers it shares.

use std::path::Path;

use repl_base::system::{blkid, mounts};
use repl_cluster::host::shell::quoted;

/// Returns the mount options that a point needs. A read-only device cannot replay a journal.
pub fn options(kind: &str, is_read_only_device: bool) -> Vec<&'static str> {
    match (kind, is_read_only_device) {
        // XFS refuses the second mount of a UUID, and that one may be the live volume's.
        ("xfs", false) => vec!["nouuid"],
        ("xfs", true) => vec!["ro", "norecovery", "nouuid"],
        ("ext3" | "ext4", true) => vec!["ro", "noload"],
        (_, true) => vec!["ro"],
        (_, false) => Vec::new(),
    }
}

/// Returns the lines that tell an operator how to reach the files on `device`.
pub(super) fn advice(volume: &str, device: &Path, read_only: bool) -> String {
    let mounts = mounts::table();
    let is_free = |name: &String| {
        mounts
            .iter()
            .all(|m| m.point != Path::new("/mnt").join(name))
    };
    let numbered = (2..=u32::MAX).map(|number| format!("old-{volume}-{number}"));
    let mut names = std::iter::once(format!("old-{volume}")).chain(numbered);
    let name = names.find(is_free).expect("only a few names are in use");
    match blkid::kind(device) {
        Ok(kind) => lines(kind.as_deref(), &device.to_string_lossy(), &name, read_only),
        Err(failure) => format!("Its contents are unknown: {failure}.\n"),
    }
}

fn lines(kind: Option<&str>, device: &str, name: &str, read_only: bool) -> String {
    let mount = |source: &str, kind: &str| {
        let options = [options(kind, read_only), vec!["X-mount.mkdir"]].concat();
        format!("    mount -o {} {source} /mnt/{name}\n", options.join(","))
    };
    let device = quoted(device);
    match kind {
        None => "It has no known file system.\n".to_owned(),
        Some("crypto_LUKS") => format!(
            "Unlock and mount it; for XFS add the option nouuid:\n    cryptsetup open {device} \
             {name}\n{}",
            mount(&format!("/dev/mapper/{name}"), "ext4")
        ),
        Some("gpt" | "dos") => format!(
            "List its partitions, and mount one; for XFS add the option nouuid:\n    partx -u \
             {device}; lsblk {device}\n"
        ),
        Some(kind @ ("btrfs" | "LVM2_member" | "zfs_member" | "linux_raid_member")) => format!(
            "It holds {kind}, which can confuse the point with the live volume. Copy the device \
             to a host outside the cluster, and detach it.\n"
        ),
        Some(kind) => format!("Mount it:\n{}", mount(&device, kind)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mount_line_fits_the_contents() {
        for (kind, read_only, expected) in [
            ("ext4", false, "mount -o X-mount.mkdir '/a b' /mnt/old\n"),
            ("ext4", true, "-o ro,noload,X"),
            ("xfs", false, "-o nouuid,X"),
            ("xfs", true, "-o ro,norecovery,nouuid,X"),
            ("crypto_LUKS", false, "cryptsetup open '/a b' old\n"),
        ] {
            let text = lines(Some(kind), "/a b", "old", read_only);
            assert!(text.contains(expected), "{text}");
        }
        assert!(!lines(Some("btrfs"), "/a", "old", false).contains("mount"));
    }
}
