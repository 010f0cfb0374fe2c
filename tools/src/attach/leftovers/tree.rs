//! Finds the mounts that depend on a device.
//!
//! These are the mounts of its file system, which include bind mounts; the mounts inside those; and
//! overlays with a layer there. None of them is usable without the device.

use std::path::PathBuf;

use nbd_server::mounts::unescape;

/// A line of `/proc/self/mountinfo`, see proc(5).
pub(super) struct Mount {
    /// The position in the table, which lists mounts in the order in which they were made.
    line: usize,
    pub(super) id: u64,
    pub(super) parent: u64,
    /// The device number, as `MAJOR:MINOR`.
    pub(super) device: String,
    pub(super) point: PathBuf,
    /// The type of the file system.
    pub(super) kind: String,
    pub(super) source: PathBuf,
    /// The directories that an overlay consists of.
    layers: Vec<PathBuf>,
}

impl Mount {
    fn parse((line, text): (usize, &str)) -> Option<Self> {
        let (mount, file_system) = text.split_once(" - ")?;
        let (mut mount, mut file_system) = (mount.split(' '), file_system.split(' '));
        let (kind, source) = (file_system.next()?, file_system.next()?);
        let options = file_system.next()?.split(',');
        let layers = options
            .filter_map(|option| option.split_once('='))
            .filter(|(key, _)| kind == "overlay" && key.contains("dir"))
            .flat_map(|(_, dirs)| dirs.split(':').map(unescape));
        Some(Self {
            line,
            id: mount.next()?.parse().ok()?,
            parent: mount.next()?.parse().ok()?,
            device: mount.next()?.to_owned(),
            point: unescape(mount.nth(1)?),
            kind: kind.to_owned(),
            source: unescape(source),
            layers: layers.collect(),
        })
    }

    fn depends_on(&self, other: &Self) -> bool {
        // The layers of an older overlay are in a directory that `other` has covered since.
        let has_layer = self.layers.iter().any(|dir| dir.starts_with(&other.point));
        self.parent == other.id || has_layer && self.line > other.line
    }
}

/// Returns the mounts for which `is_own` holds and those that depend on them, parents first.
pub(super) fn dependent(table: &str, is_own: impl Fn(&Mount) -> bool) -> Vec<Mount> {
    let mut others: Vec<_> = table.lines().enumerate().filter_map(Mount::parse).collect();
    let mut found: Vec<Mount> = Vec::new();
    while let Some(at) = others
        .iter()
        .position(|mount| is_own(mount) || found.iter().any(|known| mount.depends_on(known)))
    {
        found.push(others.remove(at));
    }
    found
}

#[cfg(test)]
mod tests {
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
}
