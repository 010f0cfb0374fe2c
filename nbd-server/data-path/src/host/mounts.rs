//! Detects paths at which a file must not be created, although the kernel allows it.
//!
//! A file below an unmounted mount point lands on the wrong disk, and is hidden once the file
//! system is mounted. A file in `/dev` is in memory and is lost at the next boot.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::host::mount_table::{self, Mount, unescape};
use crate::host::{fstab, lossy};

const FSTAB: &str = "/etc/fstab";
/// The directory for the administrator's units. The distribution's units are ignored, because they
/// may be unused.
const UNITS: &str = "/etc/systemd/system";

/// A configured mount point on which nothing is mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unmounted {
    /// The mount point.
    pub place: PathBuf,
    /// The fstab or mount unit that lists the mount point.
    pub file: PathBuf,
}

impl fmt::Display for Unmounted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (place, file) = (self.place.display(), self.file.display());
        write!(
            f,
            "nothing is mounted on {place}, which {file} lists as a mount point"
        )
    }
}

/// Returns the first of `places` that lies below an unmounted mount point, together with that mount
/// point.
pub fn first_unmounted(places: Vec<PathBuf>) -> Option<(PathBuf, Unmounted)> {
    let (configured, mounted) = (configured(), mounted(&mount_table::read().ok()?));
    places.into_iter().find_map(|place| {
        let found = find_unmounted(&real(&place), &configured, &mounted)?;
        Some((place, found))
    })
}

/// Returns the unmounted mount point above `new`, a file that is about to be created. A mount point
/// that is also above the existing file `beside` is ignored.
pub fn unmounted_above(new: &Path, beside: &Path) -> Option<Unmounted> {
    let table = mount_table::read().ok()?;
    // If `beside` is gone, its disk was unmounted while repld ran, so no mount point is ignored.
    let beside = beside.canonicalize().ok();
    find_unmounted_for_new(
        &real(new),
        beside.as_deref(),
        configured(),
        &mounted(&table),
    )
}

/// Skips the mount points above `beside`: the operator put the node there with
/// `--allow-unmounted`. Mount points further down still count.
fn find_unmounted_for_new(
    new: &Path,
    beside: Option<&Path>,
    mut configured: Vec<Unmounted>,
    mounted: &[PathBuf],
) -> Option<Unmounted> {
    configured.retain(|w| beside.is_none_or(|beside| !beside.starts_with(&w.place)));
    find_unmounted(new, &configured, mounted)
}

/// Resolves symbolic links, to get a path as the kernel lists it. Dangling links are followed too,
/// because a new file would be created at their target.
#[must_use]
pub fn real(path: &Path) -> PathBuf {
    // The kernel's own limit on the number of links.
    follow(path, 40)
}

fn follow(path: &Path, links: u32) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return path.to_owned();
    };
    let parent = follow(parent, links);
    let place = parent.join(name);
    match std::fs::read_link(&place) {
        Ok(next) if links > 0 => follow(&parent.join(next), links - 1),
        _ => place,
    }
}

/// Whether a path resolves to a location in `/dev`, where no file must be created. `/dev/shm` is
/// excepted, because it is meant for files.
#[must_use]
pub fn is_for_devices(path: &Path) -> bool {
    let real = real(path);
    real.starts_with("/dev") && !real.starts_with("/dev/shm")
}

fn find_unmounted(path: &Path, configured: &[Unmounted], mounted: &[PathBuf]) -> Option<Unmounted> {
    let lacks = |w: &&Unmounted| path.starts_with(&w.place) && !mounted.contains(&w.place);
    // Report the outermost mount point, which must be mounted first.
    configured
        .iter()
        .filter(lacks)
        .min_by_key(|w| w.place.as_os_str().len())
        .cloned()
}

/// Returns the mount points in this host's fstab and mount units.
fn configured() -> Vec<Unmounted> {
    let of = |file: &Path, places: Vec<PathBuf>| {
        let configured = |place: PathBuf| Unmounted {
            place: real(&place),
            file: file.to_owned(),
        };
        places.into_iter().map(configured).collect::<Vec<_>>()
    };
    let read = |file: &Path| lossy::read(file).unwrap_or_default();
    let table = Path::new(FSTAB);
    let mut all = of(table, fstab_points(&read(table)));
    for entry in std::fs::read_dir(UNITS).into_iter().flatten().flatten() {
        let file = entry.path();
        if file
            .extension()
            .is_some_and(|extension| extension == "mount")
        {
            let point = fstab::unit_value(&read(&file), "Where").map(PathBuf::from);
            all.extend(of(&file, Vec::from_iter(point)));
        }
    }
    all
}

fn fstab_points(table: &str) -> Vec<PathBuf> {
    let points = fstab::lines(table).map(|line| unescape(line.point));
    points.filter(|point| point.is_absolute()).collect()
}

/// Returns the mount points in a mountinfo table, except directories that are bind-mounted onto
/// themselves.
///
/// systemd creates such bind mounts for the directories that a service may write to, even for an
/// empty mount point.
fn mounted(table: &str) -> Vec<PathBuf> {
    let mounts = mount_table::parse(table);
    let is_self_bind = |mount: &Mount| {
        let parent = mounts.iter().find(|other| other.id == mount.parent);
        parent.is_some_and(|parent| {
            let below = mount.point.strip_prefix(&parent.point);
            parent.device == mount.device
                && below.is_ok_and(|below| parent.root.join(below) == mount.root)
        })
    };
    let real_mounts = mounts.iter().filter(|mount| !is_self_bind(mount));
    real_mounts.map(|mount| mount.point.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "\
# /etc/fstab: static file system information
UUID=1  /               ext4  errors=remount-ro  0 1
UUID=2  none            swap  sw                 0 0
#UUID=3 /srv/old        ext4  defaults           0 2
/dev/vg0/pbx  /srv/pbx      xfs   noauto             0 2
/dev/vg0/big\\040disk /srv/pbx/big\\040disk xfs defaults 0 2
";

    const MOUNTED: &str = "\
22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
23 22 0:5 / /proc rw - proc proc rw
";

    fn found(path: &str, mounted_too: &str) -> Option<String> {
        let configured = fstab_points(TABLE).into_iter().map(|place| Unmounted {
            place,
            file: FSTAB.into(),
        });
        let table = format!("{MOUNTED}{mounted_too}");
        let found = find_unmounted(
            Path::new(path),
            &configured.collect::<Vec<_>>(),
            &mounted(&table),
        );
        found.map(|unmounted| unmounted.place.display().to_string())
    }

    #[test]
    fn a_path_below_an_unmounted_mount_point_is_reported() {
        let pbx = "30 22 8:2 / /srv/pbx rw - xfs /dev/vg0/pbx rw\n";
        let big = "31 30 8:3 / /srv/pbx/big\\040disk rw - xfs /dev/x rw\n";
        assert_eq!(found("/srv/pbx/data", "").as_deref(), Some("/srv/pbx"));
        assert_eq!(found("/srv/pbx", "").as_deref(), Some("/srv/pbx"));
        assert_eq!(
            found("/srv/pbx/big disk/x", "").as_deref(),
            Some("/srv/pbx")
        );
        assert_eq!(found("/srv/pbx/data", pbx), None);
        let inner = found("/srv/pbx/big disk/x", pbx);
        assert_eq!(inner.as_deref(), Some("/srv/pbx/big disk"));
        assert_eq!(found("/srv/pbx/big disk/x", &[pbx, big].concat()), None);
        // As in the namespace of a systemd unit with ReadWritePaths=/srv/pbx.
        let itself = "32 22 8:1 /srv/pbx /srv/pbx rw - ext4 /dev/sda1 rw\n";
        let place = found("/srv/pbx/data", itself);
        assert_eq!(place.as_deref(), Some("/srv/pbx"));
        let itself = "32 30 8:2 / /srv/pbx rw - xfs /dev/vg0/pbx rw\n";
        assert_eq!(found("/srv/pbx/data", &[pbx, itself].concat()), None);
        for elsewhere in ["/srv/pbx2", "/srv/old/x", "/var/lib/replicator"] {
            assert_eq!(found(elsewhere, ""), None, "{elsewhere}");
        }
    }

    #[test]
    fn only_the_mount_points_above_the_existing_file_are_ignored() {
        let found = |new: &str, beside: Option<&str>| {
            let configured = fstab_points(TABLE).into_iter().map(|place| Unmounted {
                place,
                file: FSTAB.into(),
            });
            let (new, beside) = (Path::new(new), beside.map(Path::new));
            find_unmounted_for_new(new, beside, configured.collect(), &mounted(MOUNTED))
                .map(|found| found.place)
        };
        let sums = Some("/srv/pbx/sums");
        assert_eq!(found("/srv/pbx/v.img", sums), None);
        assert_eq!(found("/srv/pbx/v.img", None), Some("/srv/pbx".into()));
        let inner = found("/srv/pbx/big disk/v.img", sums);
        assert_eq!(inner, Some("/srv/pbx/big disk".into()));
    }

    #[test]
    fn invalid_utf_8_in_fstab_hides_no_other_mount_point() {
        let dir = tempfile::tempdir().unwrap();
        let table = dir.path().join("fstab");
        let text =
            b"# f\xfcr die Anlage\n/dev/vg0/b\xfcro /srv/b\xfcro xfs\n/dev/vg0/pbx /srv/pbx xfs\n";
        std::fs::write(&table, text).unwrap();
        let places = fstab_points(&lossy::read(&table).unwrap());
        assert!(places.contains(&"/srv/pbx".into()), "{places:?}");
    }

    #[test]
    fn a_path_is_compared_without_its_links() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::create_dir(root.join("disk")).unwrap();
        std::os::unix::fs::symlink(root.join("disk"), root.join("link")).unwrap();
        assert_eq!(real(&root.join("link/a/b")), root.join("disk/a/b"));
        assert_eq!(real(&root.join("link")), root.join("disk"));
    }

    #[test]
    fn dangling_links_are_followed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let link = |to: &str, name: &str| {
            let name = root.join(name);
            std::os::unix::fs::symlink(to, &name).unwrap();
            name
        };
        let store = link("/srv/no-such-disk/db.img", "db.img");
        assert_eq!(real(&store), Path::new("/srv/no-such-disk/db.img"));
        let node = link("disk/pbx", "node");
        assert_eq!(real(&node.join("journal")), root.join("disk/pbx/journal"));
        assert_eq!(real(&link("node/x", "further")), root.join("disk/pbx/x"));
        let round = link("round", "round");
        assert_eq!(real(&round), round);

        let device = link("/dev/no-such-group/db", "device");
        assert!(is_for_devices(&device));
        assert!(is_for_devices(&link("device", "second")));
        assert!(!is_for_devices(&link("/dev/shm/no-such-db", "memory")));
        assert!(!is_for_devices(&store));
    }

    #[test]
    fn a_bind_mount_counts_unless_both_its_device_and_its_directory_are_the_same() {
        for mount in ["8:1 /other", "8:2 /srv/pbx"] {
            let line = format!("32 22 {mount} /srv/pbx rw - ext4 /dev/x rw\n");
            assert_eq!(found("/srv/pbx/data", &line), None, "{mount}");
        }
    }

    #[test]
    fn swap_is_no_mount_point() {
        assert_eq!(
            fstab_points(TABLE),
            ["/", "/srv/pbx", "/srv/pbx/big disk"].map(PathBuf::from)
        );
    }
}
