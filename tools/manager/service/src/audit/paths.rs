//! Checks the paths that the service will use. A server has a voicemail open only for a moment.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};

use repl_base::system::paths::entries_in;
use repl_base::system::{anchor, mounts};
use repl_base::text;
use repl_cluster::host::mount_table::Mount;
use repl_cluster::host::shell::quoted;

use super::pace::Pace;
use super::places::{Place, Side, Table, is_scratch};
use super::{Problem, Scene, Stance, finding};
use crate::containers::Container;
use crate::files::class::is_below;
use crate::shares;
use crate::systems::{bound_directories, configured_directories, own_file_directories, roots};

/// The most entries of each directory that are searched for links, from the top down.
const ENTRIES_MAX: usize = 3000;
/// The most of those in one folder, so that recordings do not use up the search.
const FOLDER_ENTRIES_MAX: usize = 500;
/// Packages install the same files in these directories on every host.
const PACKAGE_DIRS: [&str; 3] = ["/usr/share", "/usr/lib", "/etc"];

/// Returns the target of a path, if that is on a local disk when the service runs on this host.
pub(super) fn unreplicated(scene: &Scene, path: &Path) -> Option<PathBuf> {
    let is_inside = |path: &Path| is_below(path, scene.layout.copies.iter().map(|(dir, _)| dir));
    let is_active = scene.subject.stance == Stance::Active;
    // The volume will cover the links in a standby's own copy.
    if scene.is_local(path) || (!is_active && is_inside(path)) {
        return None;
    }
    let target = scene.layout.table.real(path);
    let place = scene.layout.table.resolve(&target)?;
    let is_replicated = if is_active {
        scene.layout.side(&place) == Side::Volume
    } else {
        is_inside(&target)
    };
    (place.is_on_disk && !is_replicated && !scene.is_local(&target)).then_some(target)
}

/// Checks the links of `[service]`, and the settings of its containers. Each host has its own.
pub(super) fn required(scene: &Scene) -> Vec<Problem> {
    let mut findings = Vec::new();
    let links = scene.subject.declared.links.iter();
    for link in links.filter(|link| unreplicated(scene, link).is_some()) {
        findings.push(finding(
            format!("{} does not lead to a replicated directory", link.display()),
            "move it away, and create the same symbolic link as on the other hosts",
        ));
    }
    for container in scene.listed_containers() {
        let name = container.name().name;
        let is_of_project = container.has_project_among(scene.units.all());
        // The next start replaces such a container, and `compose run` may mount anything for a backup.
        if is_of_project && (!container.is_running() || container.is_one_off()) {
            continue;
        }
        let other_way = if is_of_project {
            ""
        } else {
            "create it with the same mounts on all hosts, or "
        };
        let directories = container
            .directories
            .iter()
            // The engine creates a missing directory at the first start.
            .filter(|dir| may_have_data(dir) && (dir.is_dir() || !dir.exists()));
        findings.extend(
            directories
                .filter_map(|dir| unreplicated(scene, dir))
                .map(|dir| {
                    finding(
                        format!(
                            "the container {name} has {} mounted, which is not replicated",
                            dir.display()
                        ),
                        format!("{other_way}{}", scene.remedy_for(&dir)),
                    )
                }),
        );
        findings.extend(anonymous_volumes(scene, container));
        findings.extend(container.starts_at_boot().then(|| finding(
            format!("the restart policy of the container {name} starts it at boot, on this host's own files"),
            "create it without --restart, or run systemctl disable podman-restart",
        )));
    }
    findings.extend(without_mounts(scene));
    findings
}

/// Reports the volumes that an image's `VOLUME` or a bare `-v PATH` has made. Each host has its own.
fn anonymous_volumes(scene: &Scene, container: &Container) -> Vec<Problem> {
    let name = container.name().name;
    let describe = |path: &Path| {
        let text = format!(
            "the container {name} keeps {} in an anonymous volume, which is not replicated",
            path.display()
        );
        // The bare path could be one of the host too, which `local` would then take off the volume.
        let entry = format!("/{name}:{}", path.display());
        let remedy = format!(
            "copy its files out with {} cp, create the container with a named volume there, and \
             run replctl protect; or, if each host may have its own, give protect --local {}",
            container.name().engine,
            quoted(&text::line(&entry))
        );
        (!scene.is_local(entry.as_ref())).then(|| finding(text, remedy))
    };
    let with_data = container.anonymous_volumes().filter(|dir| !is_scratch(dir));
    with_data.filter_map(describe).collect()
}

/// Reports a service of containers of which none mounts any directory.
fn without_mounts(scene: &Scene) -> Option<Problem> {
    let declared = &scene.subject.declared;
    let dir = bound_directories(declared).next()?;
    let bare = Vec::from_iter(scene.listed_containers().filter(|container| {
        !container.has_host_mount() && !container.has_project_among(scene.units.all())
    }));
    let name = bare
        .first()
        .filter(|_| bare.len() == declared.units.len())?
        .name()
        .name;
    Some(finding(
        format!("the container {name} does not mount {}", dir.display()),
        "create it with the same mounts on all hosts",
    ))
}

/// Checks the directories that the programs will use after their next start on this host.
pub(super) fn configured(scene: &Scene) -> Result<Vec<Problem>, String> {
    let (units, stance) = (scene.units.all(), scene.subject.stance);
    let mut named = match stance {
        Stance::Unprotected => return Ok(Vec::new()),
        _ => configured_directories(units, stance == Stance::Active)?,
    };
    if stance == Stance::Active {
        let has_entry = |dir: &Path| {
            dir.read_dir()
                .is_ok_and(|mut entries| entries.next().is_some())
        };
        let own = own_file_directories(units).into_iter();
        named.extend(own.filter(|(_, dir)| is_data_directory(dir) && has_entry(dir)));
    }
    let outside = named
        .into_iter()
        .filter_map(|(system, dir)| Some((unreplicated(scene, &dir)?, system)));
    let describe = |(dir, system): (PathBuf, String)| {
        let remedy = match stance {
            Stance::Active => scene.remedy_for(&dir),
            _ => {
                format!("give {system} the same settings and links as on the host with the service")
            }
        };
        finding(
            format!(
                "{system} keeps data in {}, which is not replicated",
                dir.display()
            ),
            remedy,
        )
    };
    Ok(BTreeMap::from_iter(outside)
        .into_iter()
        .filter(|(dir, _)| is_data_directory(dir))
        .map(describe)
        .collect())
}

/// Finds the links and mounts that lead out of the mounted volumes.
pub(super) fn escaping(scene: &Scene) -> Vec<Problem> {
    if scene.subject.stance != Stance::Active {
        return Vec::new();
    }
    let mut ways = Vec::new();
    let mut findings = Vec::new();
    for dir in bound_directories(&scene.subject.declared) {
        let points = scene.layout.table.0.iter().map(|mount| &mount.point);
        let inner = Vec::from_iter(points.filter(|point| point.starts_with(dir) && *point != dir));
        let is_on_disk = |point: &&&PathBuf| {
            scene
                .layout
                .table
                .resolve(point)
                .is_some_and(|place| place.is_on_disk)
        };
        findings.extend(inner.iter().filter(is_on_disk).filter_map(|point| unreplicated(scene, point)).map(|point| finding(
            format!("a local file system is mounted on {}", point.display()),
            "unmount it and copy its files there, or add that path to local under [service]",
        )));
        // An absolute link in a container's directory refers to the container's own tree.
        let mut of_containers = scene
            .containers
            .iter()
            .flat_map(|container| &container.directories);
        if !of_containers.any(|other| other.starts_with(dir)) {
            ways.extend(links(dir, &inner, &scene.pace));
        }
    }
    for path in ways {
        scene.pace.rest_if_due();
        let is_data = |dir: &PathBuf| is_data_directory(dir) && !is_below(dir, PACKAGE_DIRS);
        findings.extend(unreplicated(scene, &path).filter(is_data).map(|dir| {
            finding(
                format!(
                    "{} leads to {}, which is not replicated",
                    path.display(),
                    dir.display()
                ),
                scene.remedy_for(&dir),
            )
        }));
    }
    findings
}

/// Finds the mounts inside the directories that a volume hides, or will hide at the next start.
pub(super) fn covered(scene: &Scene) -> Vec<Problem> {
    let (table, declared) = (&scene.layout.table, &scene.subject.declared);
    let is_volume = |place: Place| scene.layout.side(&place) == Side::Volume;
    let judge = |mount: &Mount| {
        let is_hidden = is_volume(table.resolve(&mount.point)?);
        let (verb, remedy) = match (scene.subject.stance, shares::stays(mount, declared)) {
            _ if is_volume(Place::new(mount, &mount.point)?) => return None,
            (Stance::Active, true) if is_hidden => (
                "hides",
                "mount it there again; or, to remove it, move the service and unmount it",
            ),
            // `escaping` reports a local disk on the active host.
            (Stance::Active, false) if is_hidden || mounts::is_on_disk(mount) => return None,
            (Stance::Active | Stance::Standby, false) => ("will hide", shares::remedy(mount)),
            _ => return None,
        };
        let point = mount.point.display();
        let text = format!("the volume {verb} the file system on {point}");
        Some(finding(text, remedy))
    };
    let inside = shares::inside(&table.0, declared);
    inside.into_iter().filter_map(judge).collect()
}

/// Finds the links and files that another account has put in the place of a standby's directories.
pub(super) fn obstructed(scene: &Scene) -> Vec<Problem> {
    let table = &scene.layout.table;
    let dirs = roots(&scene.subject.declared)
        .filter(|dir| scene.subject.stance == Stance::Standby && !table.may_hang(&table.real(dir)));
    let describe = |path: PathBuf| {
        finding(
            format!(
                "{} is a link or a file that another account can change, so the next start renames it",
                path.display()
            ),
            "find out who has made it, and put a directory there",
        )
    };
    dirs.filter_map(|dir| anchor::obstacle(dir))
        .map(describe)
        .collect()
}

/// Whether the path is of a directory that can have the service's data.
pub fn is_data_directory(dir: &Path) -> bool {
    may_have_data(dir) && dir.is_dir()
}

/// Rules out the places of the host. A monitor mounts `/` or `/etc`, for example.
fn may_have_data(dir: &Path) -> bool {
    const OF_HOST: [&str; 7] = [
        "/etc",
        "/usr/bin",
        "/usr/sbin",
        "/usr/lib/modules",
        "/usr/share/zoneinfo",
        "/var/lib/docker",
        "/boot",
    ];
    let table = Table(mounts::last_known());
    let real = table.real(dir);
    !is_scratch(dir)
        && !table.may_hang(&real)
        && !OF_HOST.iter().any(|own| Path::new(own).starts_with(&real))
}

fn links(top: &Path, mounts: &[&PathBuf], pace: &Pace) -> Vec<PathBuf> {
    let (mut queue, mut links, mut left) =
        (VecDeque::from([top.to_owned()]), Vec::new(), ENTRIES_MAX);
    while let Some(dir) = queue.pop_front().filter(|_| left > 0) {
        pace.rest_if_due();
        for entry in entries_in(dir).take(left.min(FOLDER_ENTRIES_MAX)) {
            left -= 1;
            match entry.file_type() {
                Ok(kind) if kind.is_symlink() => links.push(entry.path()),
                Ok(kind) if kind.is_dir() && !mounts.contains(&&entry.path()) => {
                    queue.push_back(entry.path())
                }
                _ => {}
            }
        }
    }
    links
}
