//! Detects whether Pacemaker manages a node, from the files on its host.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::admin::facts::Seen;
use crate::config::Node;
use crate::host::bounded;
use crate::host::lossy;

/// The directory for the resource agents' state, unless `HA_RSCTMP` names another.
const AGENT_STATE: &str = "/run/resource-agents";
/// Pacemaker's configuration, unless `CIB_file` names another file.
const CIB: &str = "/var/lib/pacemaker/cib/cib.xml";

/// Whether the agent `ocf:replicator:volume` has started this node, or is configured on this host.
/// The second test covers a host in standby, where the agent has removed its state.
#[must_use]
pub fn manages(node: &Node) -> bool {
    observe(node) == Ok(true)
}

/// Like [`manages`], for an observer, which must tell a failure from a host without Pacemaker.
pub(super) fn observe(node: &Node) -> Seen<bool> {
    Ok(
        has_started(&path("HA_RSCTMP", AGENT_STATE), &node.admin_socket())
            || has_agent(&cib_file())?,
    )
}

fn path(variable: &str, default: &str) -> PathBuf {
    std::env::var_os(variable).map_or(default.into(), PathBuf::from)
}

/// Returns the file with Pacemaker's stored configuration.
#[must_use]
pub fn cib_file() -> PathBuf {
    path("CIB_file", CIB)
}

fn has_agent(cib: &Path) -> Seen<bool> {
    match lossy::read(cib) {
        Ok(text) => Ok(text.contains("provider=\"replicator\"")),
        // Pacemaker starts only nodes that run as root, and these can read the file.
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(false)
        }
        Err(error) => Err(format!("cannot read {}: {error}", cib.display())),
    }
}

/// The agent writes the admin socket of each node that it has started into a state file.
fn has_started(directory: &Path, socket: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        name.starts_with("replicator-volume-")
            && name.ends_with(".socket")
            && bounded::text(entry.path()).is_ok_and(|text| Path::new(text.trim()) == socket)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agent_s_state_of_another_resource_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(
            dir.path().join("replicator-volume-pbx.socket"),
            "/run/pbx/admin.sock\n",
        )
        .unwrap();
        fs::write(
            dir.path().join("other-agent.socket"),
            "/run/rec/admin.sock\n",
        )
        .unwrap();
        let started =
            |name| has_started(dir.path(), &Path::new("/run").join(name).join("admin.sock"));
        assert_eq!(["pbx", "pbx2", "rec"].map(started), [true, false, false]);
    }

    #[test]
    fn a_configuration_that_cannot_be_read_is_not_an_absent_one() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(has_agent(&dir.path().join("cib.xml")), Ok(false));
        assert!(has_agent(dir.path()).is_err());
    }
}
