//! The new parts of `[service]` that an unfinished `protect` has yet to put on the volumes.
//!
//! A start normally fails if a volume lacks a directory. On the host that makes the copy, the service
//! has used that local directory so far, and may go on with it. A copy is bound as soon as it has its
//! final name, so it never becomes stale.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;

use repl_cluster::config::Node;
use repl_cluster::host::bounded;
use repl_cluster::manager::config::service::VolumeMount;
use repl_cluster::manager::node::protection::record_path;
use serde::{Deserialize, Serialize};

/// The key `uncopied` in the record of `protect`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Uncopied {
    /// The volumes that may have no file system yet.
    pub volumes: BTreeSet<String>,
    pub directories: BTreeSet<PathBuf>,
}

impl Uncopied {
    /// A record that cannot be read allows no exception.
    pub fn load(node: &Node) -> Self {
        #[derive(Deserialize)]
        struct Stored {
            uncopied: Uncopied,
        }
        let bytes = bounded::read(record_path(node)).unwrap_or_default();
        serde_json::from_slice(&bytes)
            .map_or_else(|_| Self::default(), |stored: Stored| stored.uncopied)
    }

    /// Whether the volume or one of its directories waits for `protect`.
    pub fn concerns(&self, mount: &VolumeMount) -> bool {
        self.volumes.contains(&mount.volume)
            || mount
                .directories
                .iter()
                .any(|dir| self.directories.contains(dir))
    }

    /// Whether a start leaves out the whole volume.
    pub fn skips(&self, mount: &VolumeMount) -> bool {
        self.volumes.contains(&mount.volume)
            && mount
                .directories
                .iter()
                .all(|dir| self.directories.contains(dir))
    }

    /// Removes the new directories that the mounted volume still lacks, and returns them.
    pub(crate) fn take_lacking(&self, mount: &mut VolumeMount) -> Vec<PathBuf> {
        let mut lacking = mount.directories.clone();
        lacking.retain(|dir| {
            self.directories.contains(dir)
                && mount
                    .source_of(dir)
                    .symlink_metadata()
                    .is_err_and(|error| error.kind() == ErrorKind::NotFound)
        });
        mount.directories.retain(|dir| !lacking.contains(dir));
        lacking
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_leaves_out_only_new_directories_without_a_copy() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("copied")).unwrap();
        let [new, copied, lost] = ["/new", "/copied", "/lost"].map(PathBuf::from);
        let mut uncopied = Uncopied {
            volumes: ["data".to_owned()].into(),
            directories: [new.clone(), copied.clone()].into(),
        };
        let mut mount = VolumeMount {
            volume: "data".into(),
            point: root.path().into(),
            directories: vec![new.clone(), copied.clone(), lost.clone()],
        };
        assert_eq!(uncopied.take_lacking(&mut mount), [new]);
        assert_eq!(mount.directories, [copied, lost]);
        assert!(!uncopied.skips(&mount));
        mount.directories.pop();
        assert!(uncopied.skips(&mount));
        uncopied.volumes.clear();
        assert!(!uncopied.skips(&mount) && uncopied.concerns(&mount));
        assert!(!Uncopied::default().concerns(&mount));
    }
}
