//! The rules for other file systems at, above or inside the service's directories.

use std::iter::successors;
use std::path::Path;

use repl_base::system::mounts;
use repl_base::system::paths::below;
use repl_cluster::host::mount_table::Mount;
use repl_cluster::manager::config::service::ServiceConfig;

/// Returns the mounts inside the directories and the mount points, also the hidden ones. A mount
/// inside another of them goes with that one, and is left out.
pub fn inside<'a>(table: &'a [Mount], service: &ServiceConfig) -> Vec<&'a Mount> {
    let (mut roots, mut sources) = (Vec::new(), Vec::new());
    for volume in &service.mounts {
        let point = mounts::point_for(table, &volume.point);
        for dir in &volume.directories {
            roots.push(mounts::point_for(table, dir));
            sources.push(below(&point, dir));
        }
        roots.push(point);
    }
    // The kernel repeats a mount in a bound directory at that directory's source.
    let is_inside = |Mount { point, .. }: &&Mount| {
        roots
            .iter()
            .any(|root| point.starts_with(root) && point != root)
            && !sources.iter().any(|source| point.starts_with(source))
    };
    let all = Vec::from_iter(table.iter().filter(is_inside));
    let is_outer = |mount: &&Mount| {
        !all.iter()
            .any(|other| other.id == mount.parent && other.point != mount.point)
    };
    all.iter().copied().filter(is_outer).collect()
}

/// Whether `share` has mounts inside it, and their unmount would reach nothing outside the service's
/// directories. The kernel repeats an unmount in the source of a bind mount.
pub fn has_own_mounts(table: &[Mount], share: &Mount, service: &ServiceConfig) -> bool {
    let parent_of = |mount: &Mount| {
        let is_parent = |other: &&Mount| other.id == mount.parent && other.id != mount.id;
        table.iter().find(is_parent)
    };
    let is_inner = |mount: &&Mount| {
        successors(parent_of(mount), |above| parent_of(above))
            .take(table.len())
            .any(|above| above.id == share.id)
    };
    let paths = (service.mounts.iter()).flat_map(|own| own.directories.iter().chain([&own.point]));
    let roots = Vec::from_iter(paths.map(|path| mounts::point_for(table, path)));
    let is_repeated_outside = |inner: &Mount| {
        let device_below = |mount| parent_of(mount).map(|parent| &parent.device);
        table.iter().any(|other| {
            (&other.device, &other.root) == (&inner.device, &inner.root)
                && device_below(other) == device_below(inner)
                && !roots.iter().any(|root| other.point.starts_with(root))
        })
    };
    let inner = Vec::from_iter(table.iter().filter(is_inner));
    !inner.is_empty() && !inner.into_iter().any(is_repeated_outside)
}

fn is_network(mount: &Mount) -> bool {
    mount.has_server() && !mounts::is_on_disk(mount)
}

/// Whether a mount [`inside`] stays on top of the volume. A local disk would take data out of the
/// replication, so it needs the operator's word. An automounter knows only its original mount.
pub fn stays(mount: &Mount, service: &ServiceConfig) -> bool {
    let is_local = service.local.iter().any(|dir| mount.point.starts_with(dir));
    !matches!(&*mount.kind, "autofs" | "overlay")
        && (is_network(mount) || mount.kind == "tmpfs" || is_local)
}

/// Returns the remedy for a mount that does not stay.
pub fn remedy(mount: &Mount) -> &'static str {
    match &*mount.kind {
        "autofs" | "overlay" => "mount that elsewhere, and link to it",
        _ => "unmount it, or add that path to local under [service] if each host may have its own",
    }
}

/// Returns the file system of `dir`, if others can write to it while the volume covers `dir`. One in
/// memory needs a second mount for that.
pub fn under<'a>(table: &'a [Mount], dir: &Path) -> Option<&'a Mount> {
    mounts::holding(table, dir).filter(|mount| {
        let is_twin = |other: &Mount| other.device == mount.device && other.id != mount.id;
        is_network(mount) || !mounts::is_on_disk(mount) && table.iter().any(is_twin)
    })
}

#[cfg(test)]
mod tests {
    use repl_cluster::host::mount_table::parse;
    use repl_cluster::manager::config::service::VolumeMount;

    use super::*;

    const TABLE: &str = "1 0 8:1 / / rw - ext4 /dev/sda rw\n\
        2 1 43:0 / /srv rw - ext4 /dev/nbd0 rw\n\
        3 1 43:0 /spool /spool rw - ext4 /dev/nbd0 rw\n\
        4 3 0:50 / /spool/nas rw - nfs4 nas:/ rw\n\
        5 2 0:50 / /srv/spool/nas rw - nfs4 nas:/ rw\n\
        6 4 0:51 / /spool/nas/more rw - nfs4 nas:/more rw\n\
        7 3 8:2 / /spool/disk rw - xfs /dev/sdb rw\n\
        8 3 8:3 / /spool/own rw - xfs /dev/sdc rw\n\
        9 2 0:52 / /srv/auto rw - autofs systemd-1 rw\n\
        10 1 0:53 / /memory rw - tmpfs tmpfs rw\n";

    fn service() -> ServiceConfig {
        ServiceConfig {
            mounts: vec![VolumeMount {
                volume: "data".into(),
                point: "/srv".into(),
                directories: vec!["/spool".into()],
            }],
            local: vec!["/spool/own".into()],
            ..ServiceConfig::default()
        }
    }

    #[test]
    fn inner_mounts_are_a_shares_own_unless_it_is_bound_from_elsewhere() {
        let has_own = |more: &str, id| {
            let table = parse(&[TABLE, more].concat());
            let share = table.iter().find(|mount| mount.id == id).unwrap();
            has_own_mounts(&table, share, &service())
        };
        let on_volume = "11 5 0:51 / /srv/spool/nas/more rw - nfs4 nas:/more rw\n";
        let separate = "11 1 0:51 / /mnt/more rw - nfs4 nas:/more rw\n";
        let source = "11 1 0:50 / /mnt/nas rw - nfs4 nas:/ rw\n\
            12 11 0:51 / /mnt/nas/more rw - nfs4 nas:/more rw\n";
        assert!(has_own(on_volume, 4) && has_own(separate, 4));
        assert!(!has_own(source, 4) && !has_own("", 8));
    }

    #[test]
    fn shares_and_local_paths_stay_on_top_of_the_volume() {
        let (table, service) = (parse(TABLE), service());
        let found = inside(&table, &service).into_iter();
        let found = Vec::from_iter(found.map(|mount| (mount.id, stays(mount, &service))));
        assert_eq!(found, [(4, true), (7, false), (8, true), (9, false)]);
    }

    #[test]
    fn a_directory_is_shared_anywhere_on_a_share() {
        let table = parse(TABLE);
        let share = |dir| under(&table, Path::new(dir)).map(|mount| mount.id);
        let dirs = ["/spool/nas", "/spool/nas/more/x", "/spool", "/memory"];
        assert_eq!(dirs.map(share), [Some(4), Some(6), None, None]);
    }
}
