//! Finds the mounts that depend on a device.
//!
//! These are the mounts of its file system, which include bind mounts; the mounts inside those; and
//! overlays with a layer there. None of them is usable without the device.

use repl_cluster::host::mount_table::{self, Mount, unescape};

fn depends_on(mount: &Mount, other: &Mount) -> bool {
    let options = mount
        .options
        .split(',')
        .filter_map(|option| option.split_once('='));
    let dirs = options.filter(|(key, _)| mount.kind == "overlay" && key.contains("dir"));
    let mut layers = dirs.flat_map(|(_, dirs)| dirs.split(':').map(unescape));
    // The layers of an older overlay are in a directory that `other` has covered since.
    let has_layer = layers.any(|dir| dir.starts_with(&other.point));
    mount.parent == other.id || has_layer && mount.line > other.line
}

/// Returns the mounts for which `is_own` holds and those that depend on them, parents first.
pub(super) fn dependent(table: &str, is_own: impl Fn(&Mount) -> bool) -> Vec<Mount> {
    let mut others = mount_table::parse(table);
    let mut found: Vec<Mount> = Vec::new();
    while let Some(at) = others
        .iter()
        .position(|mount| is_own(mount) || found.iter().any(|known| depends_on(mount, known)))
    {
        found.push(others.remove(at));
    }
    found
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn only_mounts_that_need_the_device_are_found() {
        let table = "\
22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
23 22 0:30 / /srv/pbx rw - tmpfs below rw
24 22 0:35 / /old rw - overlay o rw,lowerdir=/usr,upperdir=/srv/pbx/up,workdir=/srv/pbx/w
30 23 43:0 / /srv/pbx rw - ext4 /dev/nbd0 rw
31 22 43:0 /etc /etc/phone\\040system rw - ext4 /dev/nbd0 rw
32 30 0:31 / /srv/pbx/cache rw - tmpfs inside rw
33 22 0:32 / /srv/pbx2 rw - tmpfs beside rw
34 22 0:33 / /opt rw - overlay o rw,lowerdir=/usr,upperdir=/srv/pbx/up,workdir=/srv/pbx/w
35 22 43:32 / /mnt rw - ext4 /dev/nbd1 rw
";
        let found = dependent(table, |mount| mount.device == "43:0");
        let ids: Vec<_> = found.iter().map(|mount| mount.id).collect();
        assert_eq!(ids, [30, 31, 32, 34]);
        assert_eq!(found[1].point, PathBuf::from("/etc/phone system"));
    }

    #[test]
    fn dependence_passes_through_any_layer_and_any_depth() {
        let table = [
            "41 40 0:41 / /srv/a/b rw - tmpfs moved rw",
            "30 1 43:0 / /srv rw - ext4 /dev/nbd0 rw",
            "40 30 0:40 / /srv/a rw - tmpfs inside rw",
            "50 1 0:50 / /one rw - overlay o rw,lowerdir=/usr:/srv/low",
            "51 1 0:51 / /two rw - overlay o rw,lowerdir=/one/low:/usr",
            "52 1 0:52 / /beside rw - overlay o rw,lowerdir=/srv2,note=/srv",
            "53 1 0:53 / /fuse rw - fuse f rw,lowerdir=/srv",
        ];
        let found = dependent(&table.join("\n"), |mount| mount.device == "43:0");
        assert_eq!(
            Vec::from_iter(found.iter().map(|mount| mount.id)),
            [30, 40, 41, 50, 51]
        );
    }
}
