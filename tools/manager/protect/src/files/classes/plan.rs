//! Decides which paths change their class. Nothing here does I/O.

use repl_base::Failure;
use repl_cluster::manager::config::service::is_host_identity;
use repl_operate::rollout::ClassChange;
use repl_service::files::carry::proposal::Proposal;
use repl_service::files::class::{Class, Site};
use repl_service::files::lists::List;

pub(super) enum Paths {
    Named(Proposal),
    /// The files of the known kinds that this host does not carry yet.
    Proposed(Proposal),
}

pub(super) fn edit(site: Site<'_>, list: List, found: Paths) -> Result<ClassChange, Failure> {
    let (mut paths, mut seeds) = match found {
        Paths::Named(named) if named.is_empty() => {
            return Err(usage!("name at least one path"));
        }
        Paths::Named(named) => (Vec::new(), named),
        // An interrupted run may have given its proposal only to this host.
        Paths::Proposed(new) => (site.service.carry.clone(), new),
    };
    for path in seeds.keys().filter(|_| list != List::Local) {
        let why = match site.class_of(path) {
            Class::Replicated => "is on the volume already",
            _ if is_host_identity(path) => {
                "belongs to the host's accounts or keys, which always stay local"
            }
            _ => continue,
        };
        return Err(usage!("{path:?} {why}"));
    }
    paths.extend(seeds.keys().cloned());
    seeds.retain(|path, _| list == List::Carry && site.class_of(path) != Class::Carried);
    Ok(ClassChange { list, paths, seeds })
}

#[cfg(test)]
mod tests {
    use repl_cluster::manager::config::service::{ServiceConfig, VolumeMount};

    use super::*;

    /// Returns the paths and the seeds, or the refusal.
    fn result(list: List, kind: fn(Proposal) -> Paths, paths: &[&str]) -> String {
        let service = ServiceConfig {
            carry: vec!["/old".into()],
            mounts: vec![VolumeMount {
                volume: "db".into(),
                point: "/srv/pbx".into(),
                directories: Vec::new(),
            }],
            ..ServiceConfig::default()
        };
        let host = repl_testing::Site::new("a");
        let site = Site {
            node: host.node(),
            service: &service,
        };
        match edit(
            site,
            list,
            kind(paths.iter().map(|path| (path.into(), "")).collect()),
        ) {
            Ok(edit) => format!("{:?} {:?}", edit.paths, edit.seeds.keys()).replace('"', ""),
            Err(failure) => failure.line(),
        }
    }

    #[test]
    fn only_a_path_that_begins_to_be_carried_is_copied_to_the_volume() {
        assert_eq!(
            result(List::Carry, Paths::Named, &["/new", "/old"]),
            "[/new, /old] [/new]"
        );
        assert_eq!(
            result(List::Carry, Paths::Named, &["/new"]),
            "[/new] [/new]"
        );
        assert_eq!(result(List::Carry, Paths::Proposed, &[]), "[/old] []");
        assert_eq!(result(List::Compare, Paths::Named, &["/new"]), "[/new] []");
    }

    #[test]
    fn some_paths_can_only_be_local() {
        for (path, why) in [
            ("/srv/pbx/a", "on the volume"),
            ("/etc/shadow", "accounts or keys"),
        ] {
            assert!(result(List::Compare, Paths::Named, &[path]).contains(why));
            assert_eq!(
                result(List::Local, Paths::Named, &[path]),
                format!("[{path}] []")
            );
        }
        assert!(result(List::Local, Paths::Named, &[]).contains("at least one path"));
    }
}
