//! Finds the files of the volumes that a revert does not copy.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::tree;
use repl_cluster::manager::config::service::VolumeMount;
use repl_service::files::store;
use repl_service::manifest;

/// Returns the topmost paths on the mounted volumes that have files, but no directory of the service.
pub(super) fn find(mounts: &[VolumeMount]) -> Result<Vec<PathBuf>, Failure> {
    let mut found = BTreeSet::new();
    for mount in mounts {
        let mut known = vec![manifest::path(mount)];
        known.extend(
            [manifest::PROTECT_DRAFTS, store::ON_VOLUME].map(|name| mount.point.join(name)),
        );
        known.extend(mount.directories.iter().map(|dir| mount.source_of(dir)));
        tree::walk(&mount.point, |path, file| {
            if !file.is_dir() && !known.iter().any(|own| path.starts_with(own)) {
                let is_apart = |above: &&Path| !known.iter().any(|own| own.starts_with(above));
                found.extend(
                    path.ancestors()
                        .take_while(is_apart)
                        .last()
                        .map(Path::to_owned),
                );
            }
            Ok(())
        })?;
    }
    Ok(Vec::from_iter(found))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_files_outside_the_directories_and_the_records_are_named() {
        let root = tempfile::tempdir().unwrap();
        let point = root.path().to_owned();
        let own = [".directories", ".protect/a", ".carried/a", "var/lib/pbx/a"];
        for file in own
            .into_iter()
            .chain(["calls/1/a", "calls/b", "var/lib/pbx2/a", "note"])
        {
            fs::create_dir_all(point.join(file).parent().unwrap()).unwrap();
            fs::write(point.join(file), "").unwrap();
        }
        fs::create_dir(point.join("lost+found")).unwrap();
        let left = ["calls", "note", "var/lib/pbx2"].map(|name| point.join(name));
        let mount = VolumeMount {
            volume: "data".into(),
            point,
            directories: vec!["/var/lib/pbx".into()],
        };
        assert_eq!(find(&[mount]).unwrap(), left);
    }
}
