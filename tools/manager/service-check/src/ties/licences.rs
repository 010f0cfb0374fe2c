//! Finds licences that are valid on one machine only.

use std::collections::BTreeSet;
use std::path::Path;

use repl_base::system::anchor::Anchor;
use repl_base::system::paths::{entries_in, real};
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::files::class::is_below;
use repl_service::systems::roots;
use servers::Licences;

fn places(service: &ServiceConfig) -> impl Iterator<Item = &'static Licences> {
    servers::among(&service.units).flat_map(|profile| profile.ties.licences)
}

fn has_files(dir: &Path) -> bool {
    Anchor::open(dir).is_ok_and(|dir| entries_in(dir.path()).next().is_some())
}

/// Describes the licences that would replace or hide those of another host.
pub(crate) fn problems(service: &ServiceConfig) -> Vec<Problem> {
    let mut found = Vec::new();
    for Licences { directory, local } in places(service) {
        for path in service.carry.iter().filter(|path| path.starts_with(local)) {
            let seen = "a licence for one machine is carried, and replaces each host's own";
            let remedy = format!(
                "run replctl files local {}, and take that host's files back from \
                 DATA_DIR/replaced",
                repl_cluster::host::shell::quoted(&path.to_string_lossy())
            );
            found.push(Problem::warning(Code::RiskyHost, seen).fix(remedy));
        }
        let dir = real(Path::new(directory));
        let is_replicated = is_below(&dir, roots(service)) && !is_below(&dir, &service.local);
        if directory != local && is_replicated && has_files(&dir) {
            let seen = format!(
                "{directory} has licences for one machine, but all hosts get the volume's copy"
            );
            let remedy = format!(
                "on each host that has some, run cp -aT {directory} {local} && rm -r {directory} \
                 && ln -s {local} {directory}"
            );
            found.push(Problem::warning(Code::RiskyHost, seen).fix(remedy));
        }
    }
    // Several profiles can name one place.
    found.sort_by_cached_key(Problem::to_string);
    found.dedup();
    found
}

/// Names the licences that stay on this host.
pub(super) fn limits(service: &ServiceConfig) -> Option<String> {
    let mut dirs = BTreeSet::from_iter(places(service).map(|licences| licences.local));
    dirs.retain(|dir| has_files(Path::new(dir)));
    (!dirs.is_empty()).then(|| {
        format!(
            "any licence in {} stays on this host. Commercial modules need their own on each host",
            Vec::from_iter(dirs).join(" or ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_carried_licence_is_named() {
        let service = ServiceConfig {
            units: vec!["freepbx.service".into()],
            carry: vec!["/etc/sangoma/license.txt".into(), "/etc/odbc.ini".into()],
            ..ServiceConfig::default()
        };
        let [fault] = &problems(&service)[..] else {
            panic!("one path is a licence")
        };
        assert!(
            fault
                .to_string()
                .contains("files local /etc/sangoma/license.txt,"),
            "{fault}"
        );
    }
}
