//! The limits of `carry`.

use std::path::{Path, PathBuf};

use super::{Checked, Places, once, plain_path};

/// The host's accounts and keys. Backups such as `/etc/shadow-` count too.
const IDENTITY: [&str; 13] = [
    "/etc/passwd",
    "/etc/shadow",
    "/etc/group",
    "/etc/gshadow",
    "/etc/subuid",
    "/etc/subgid",
    "/etc/login.defs",
    "/etc/sudoers",
    "/etc/sudoers.d",
    "/etc/pam.d",
    "/etc/security",
    "/etc/ssh",
    "/etc/replicator",
];

/// Whether a file is never copied to another host, whatever the config says.
#[must_use]
pub fn is_host_identity(path: &Path) -> bool {
    let name = path.to_string_lossy();
    let name = name.trim_end_matches('-');
    let is_inside = |own: &&str| {
        name.strip_prefix(own)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    IDENTITY.iter().any(is_inside) || name.split('/').any(|part| part == ".ssh")
}

/// Like [`is_host_identity`], and also for a directory that has such files.
#[must_use]
pub fn has_host_identity(path: &Path) -> bool {
    is_host_identity(path)
        || IDENTITY
            .iter()
            .chain(&["/root", "/home"])
            .any(|own| Path::new(own).starts_with(path))
}

impl Places {
    /// Checks one more path of `carry`, after the directories. Returns `None` if it is local or
    /// replicated, so that a script can add to those lists without knowing of this one.
    pub(super) fn carried(
        &self,
        text: &str,
        earlier: &[PathBuf],
        local: &[PathBuf],
    ) -> Checked<Option<PathBuf>> {
        let path = plain_path(text)?;
        let overlaps = |other: &&PathBuf| other.starts_with(&path) || path.starts_with(other);
        once(earlier.contains(&path))?;
        if has_host_identity(&path) {
            Err("has the host's accounts or keys, which are never carried".to_owned())
        } else if let Some(other) = self.needed.iter().find(overlaps) {
            Err(format!(
                "overlaps {}, which each host needs for itself",
                other.display()
            ))
        } else if self
            .taken
            .iter()
            .chain(local)
            .any(|dir| path.starts_with(dir))
        {
            Ok(None)
        } else if let Some(other) = self.taken.iter().find(overlaps) {
            Err(format!(
                "overlaps {}, which is replicated; leave it out of carry",
                other.display()
            ))
        } else if let Some(other) = earlier.iter().find(overlaps) {
            Err(format!("overlaps {}; remove one", other.display()))
        } else {
            Ok(Some(path))
        }
    }
}
