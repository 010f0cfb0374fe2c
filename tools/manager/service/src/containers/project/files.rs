//! Finds the files of a project: those that Compose reads, and those that its containers mount.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use repl_base::system::anchor::Anchor;
use repl_base::system::mounts;
use repl_base::system::programs::is_in_path;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::config::service::{ServiceConfig, has_host_identity};
use repl_cluster::manager::host::settings;

use super::super::{Container, of_engines, of_running_engines};
use super::outline::Outline;
use super::{Project, convertible};
use crate::files::carry::proposal::with_renewal;
use crate::files::class::{is_below, overlaps};
use crate::files::footprint::named::{is_of_root, way_to};
use crate::systems::roots;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// The most Compose files of one project, with the included ones.
const FILES_MAX: usize = 32;
/// Compose itself runs the commands under these keys of a service.
const HOOKS: [&str; 3] = ["pre_start", "post_start", "pre_stop"];
/// A container mounts these paths to see its host, so each host keeps its own.
const OF_HOST: [&str; 27] = [
    "/bin",
    "/boot",
    "/dev",
    "/lib",
    "/lib64",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/tmp",
    "/usr",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/pki/ca-trust",
    "/etc/resolv.conf",
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/timezone",
    "/root/.docker",
    "/var/cache",
    "/var/lib/docker",
    "/var/lib/replicator",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

/// The files from which Compose has created a container.
#[derive(Default)]
pub(in super::super) struct Sources {
    pub(in super::super) paths: BTreeSet<PathBuf>,
    outlines: Vec<(PathBuf, Outline)>,
    has_unread: bool,
    /// A warning for each file that is not valid YAML.
    invalid: Vec<String>,
}

/// How the files list a service.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Listing {
    Plain,
    InProfile,
    Absent,
    Unknown,
}

/// Joins two paths as Compose does, without looking at links.
fn joined(dir: &Path, name: &str) -> PathBuf {
    let mut path = PathBuf::new();
    for part in dir.join(name).components() {
        match part {
            Component::ParentDir => drop(path.pop()),
            part => path.push(part),
        }
    }
    path
}

pub(super) fn directory(container: &Container) -> Option<&Path> {
    container
        .compose("project.working_dir")
        .map(Path::new)
        .filter(|dir| dir.is_absolute())
}

/// Returns the paths in a label. Compose 1 records them as they were typed, in an unknown directory.
fn labelled(container: &Container, key: &str) -> Vec<PathBuf> {
    let Some((dir, list)) = directory(container).zip(container.compose(key)) else {
        return Vec::new();
    };
    let locate = |name: &str| {
        let mut places = dir.ancestors().map(|start| joined(start, name));
        let typed = places
            .find(|path| (path.starts_with(dir) || name.starts_with(['/', '.'])) && path.is_file());
        typed.unwrap_or_else(|| dir.join(Path::new(name).file_name().unwrap_or_default()))
    };
    list.split(',')
        .filter(|name| !name.is_empty())
        .map(locate)
        .collect()
}

impl Sources {
    pub(in super::super) fn of(container: &Container) -> Self {
        let (mut found, mut queue) = (Self::default(), labelled(container, "project.config_files"));
        let Some(dir) = directory(container) else {
            return found;
        };
        found
            .paths
            .extend(labelled(container, "project.environment_file"));
        found.paths.insert(dir.join(".env"));
        let of_scripts = servers::bundles().flat_map(|bundle| bundle.settings);
        found.paths.extend(of_scripts.map(|name| dir.join(name)));
        while let Some(file) = queue.pop() {
            let text = settings::read(&file, FILE_BYTES_MAX).ok();
            let Some(text) = text.filter(|_| found.outlines.len() < FILES_MAX) else {
                found.has_unread = true;
                continue;
            };
            if !found.paths.insert(file.clone()) {
                continue;
            }
            let outline = match Outline::parse(&text) {
                Ok(outline) => outline,
                Err(line) => {
                    found.has_unread = true;
                    found.invalid.push(format!(
                        "{} cannot be read as YAML, so the files that it names are unknown: \
                         correct its line {line}",
                        repl_base::text::line(file.display())
                    ));
                    continue;
                }
            };
            // Another account must not choose which of root's files are carried.
            let is_roots = is_of_root(&file);
            let base = file.parent().unwrap_or(dir);
            let named = |is_at: fn(&[&str]) -> bool| {
                let paths = outline.words(is_at).map(|name| joined(base, name));
                Vec::from_iter(paths.filter(|path| is_roots || path.starts_with(dir)))
            };
            queue.extend(named(|keys| {
                matches!(
                    keys,
                    ["include"] | ["include", "path"] | [.., "extends", "file"]
                )
            }));
            found.paths.extend(named(|keys| {
                matches!(
                    keys,
                    [.., "env_file" | "label_file"] | [.., "env_file", "path"]
                )
            }));
            found.outlines.push((file, outline));
        }
        found.paths.retain(|path| is_file(path));
        found
    }

    pub(super) fn listing(&self, service: &str) -> Listing {
        let has = |is_at: &dyn Fn(&[&str]) -> bool| {
            self.outlines.iter().any(|(_, outline)| outline.has(is_at))
        };
        if has(&|keys| keys == ["services", service, "profiles"]) {
            return Listing::InProfile;
        } else if has(&|keys| keys == ["services", service]) {
            return Listing::Plain;
        }
        let is_complete = !self.has_unread && has(&|keys| matches!(keys, ["services", _]));
        if is_complete {
            Listing::Absent
        } else {
            Listing::Unknown
        }
    }

    /// Whether the operator gives each host its own settings.
    pub(in super::super) fn has_local(&self, service: &ServiceConfig) -> bool {
        self.paths.iter().any(|path| is_below(path, &service.local))
    }

    /// Describes a setting that Compose carries out itself, so that Docker has no record of it.
    pub(super) fn only_for_compose(&self) -> Option<String> {
        let file = self.file_with(|keys| {
            matches!(keys, ["configs" | "secrets", _, "content" | "environment"])
        });
        let inline = file.map(|file| {
            format!(
                "{file} has a config or secret without a file, which a failover would leave out: use \
                 a file instead"
            )
        });
        inline.or_else(|| self.skipped_hook())
    }

    fn skipped_hook(&self) -> Option<String> {
        HOOKS.into_iter().find_map(|hook| {
            let file =
                self.file_with(|keys| matches!(keys, ["services", _, key] if *key == hook))?;
            Some(format!(
                "{file} has {hook}, which a move or a failover would leave out: use the entrypoint \
                 instead"
            ))
        })
    }

    fn file_with(&self, is_at: impl Fn(&[&str]) -> bool) -> Option<String> {
        let (file, _) = self
            .outlines
            .iter()
            .find(|(_, outline)| outline.has(&is_at))?;
        Some(repl_base::text::line(file.display()))
    }
}

/// Describes the hooks in the Compose files of the service's containers, which no unit runs, and
/// the files that are not valid YAML.
pub fn skipped_hooks(service: &ServiceConfig) -> Result<Vec<Problem>, Problem> {
    let all =
        of_engines(&service.units).map_err(|why| Problem::unchecked("the Compose files", why))?;
    let hooks: BTreeSet<_> = all
        .iter()
        .filter(|container| container.is_among(&service.units))
        .map(Sources::of)
        .flat_map(|sources| sources.skipped_hook().into_iter().chain(sources.invalid))
        .collect();
    Ok(repl_cluster::admin::warnings(Code::RiskyHost, hooks))
}

/// Returns the shell line that creates the containers of this one's project, without starting them.
pub(in super::super) fn create_command(container: &Container) -> Option<String> {
    let word = |path: &Path| quoted(&path.to_string_lossy());
    let program = if is_in_path("docker-compose") {
        "docker-compose"
    } else {
        "docker compose"
    };
    let mut line = format!(
        "cd {} && {program} -p {}",
        word(directory(container)?),
        Project::of(container)?.0
    );
    for (option, key) in [
        ("-f", "project.config_files"),
        ("--env-file", "project.environment_file"),
    ] {
        line.extend(
            labelled(container, key)
                .iter()
                .map(|path| format!(" {option} {}", word(path))),
        );
    }
    Some(line + " up --no-start")
}

fn is_file(path: &Path) -> bool {
    Anchor::open(path).is_ok_and(|found| found.facts().is_file())
}

/// Returns the single files and the read-only directories that the container has from its host.
fn mounted(container: &Container) -> impl Iterator<Item = PathBuf> {
    let is_of_host = |path: &Path| {
        let is_own =
            directory(container).is_some_and(|dir| dir.parent().is_some() && path.starts_with(dir));
        OF_HOST
            .iter()
            .any(|host| Path::new(host).starts_with(path) || (path.starts_with(host) && !is_own))
    };
    let binds = container
        .mounts
        .iter()
        .filter(move |mount| mount.r#type == "bind" && !is_of_host(&mount.source));
    let settings = binds.filter(|mount| {
        is_file(&mount.source)
            || (!mount.is_writable
                && Anchor::open(&mount.source).is_ok_and(|found| found.facts().is_dir()))
    });
    settings.map(|mount| mount.source.clone())
}

/// Returns the files of these containers and projects that are neither on a volume nor local.
pub(in super::super) fn outside_volumes<'a>(
    service: &ServiceConfig,
    containers: impl Iterator<Item = &'a Container>,
    projects: impl Iterator<Item = Project>,
) -> Vec<PathBuf> {
    let table = mounts::last_known();
    let mut all = BTreeSet::from_iter(projects.map(|project| project.blueprint_file()));
    for container in
        containers.filter(|container| Project::of(container).is_some() && !container.is_one_off())
    {
        let paths = Sources::of(container)
            .paths
            .into_iter()
            .chain(mounted(container));
        // A link is of no use without its target.
        let ways = paths.filter_map(|path| way_to(&table, &path)).flatten();
        all.extend(ways.flat_map(|path| with_renewal(&path)));
    }
    all.retain(|path| !has_host_identity(path));
    let covered = || roots(service).chain(&service.links).chain(&service.local);
    all.retain(|path| !overlaps(path, covered()));
    let mut outer = Vec::from_iter(all);
    outer.dedup_by(|inner, dir| inner.starts_with(dir));
    outer
}

/// Returns the paths that the service's projects need on the next host. A blueprint may not exist yet.
pub fn project_files(service: &ServiceConfig) -> Vec<PathBuf> {
    let all = of_running_engines(&service.units);
    let listed = all
        .iter()
        .filter(|container| container.is_among(&service.units));
    outside_volumes(
        service,
        listed,
        Project::among(&service.units).chain(convertible(service, &all)),
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_closed_file_names_paths_outside_its_project() {
        let top = tempfile::tempdir().unwrap();
        let (dir, outside) = (top.path().join("pbx"), top.path().join("secret"));
        let (file, inside) = (dir.join("c.yml"), dir.join("sip.env"));
        fs::create_dir(&dir).unwrap();
        for path in [&file, &inside, &outside] {
            fs::write(
                path,
                "services:\n sip:\n  env_file: [sip.env, ../secret]\n job:\n  profiles: [x]",
            )
            .unwrap();
        }
        let labels = json!({
            "com.docker.compose.project.working_dir": dir,
            "com.docker.compose.project.config_files": "pbx/c.yml",
        });
        let container = serde_json::from_value(json!({"Config": {"Labels": labels}})).unwrap();
        let sources = Sources::of(&container);
        assert_eq!(Vec::from_iter(&sources.paths), [&file, &inside, &outside]);
        assert_eq!(
            ["sip", "job", "gone"].map(|name| sources.listing(name)),
            [Listing::Plain, Listing::InProfile, Listing::Absent]
        );
        fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
        assert_eq!(
            Vec::from_iter(&Sources::of(&container).paths),
            [&file, &inside]
        );
        fs::write(&file, "services:\n sip: a: b").unwrap();
        let sources = Sources::of(&container);
        assert!(sources.invalid[0].ends_with("line 2") && sources.paths.contains(&file));
        assert_eq!(sources.listing("sip"), Listing::Unknown);
        fs::remove_file(&file).unwrap();
        assert_eq!(Sources::of(&container).listing("sip"), Listing::Unknown);
    }

    #[test]
    fn each_setting_that_needs_compose_is_named() {
        for (text, words) in [
            (
                "services:\n a:\n  pre_start:\n  - command: x",
                Some("has pre_start"),
            ),
            (
                "services:\n a:\n  post_start:\n  - command: x",
                Some("has post_start"),
            ),
            (
                "services:\n a:\n  pre_stop:\n  - command: x",
                Some("has pre_stop"),
            ),
            ("configs:\n a:\n  content: x", Some("without a file")),
            ("services:\n pre_start:\n  image: x", None),
        ] {
            let sources = Sources {
                outlines: vec![("c.yml".into(), Outline::parse(text).unwrap())],
                ..Sources::default()
            };
            match (sources.only_for_compose(), words) {
                (Some(found), Some(words)) => assert!(found.contains(words), "{found}"),
                (found, _) => assert_eq!(found.as_deref(), words),
            }
        }
    }
}
