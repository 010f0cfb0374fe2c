//! Keeps the files with a secret or a password's hash from other accounts.

use std::fs::{Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use repl_cluster::config::{Config, Node};
use repl_cluster::host::atomic_file;

use crate::Failure;

/// Writes the secret's file atomically.
pub(super) fn write_text(
    config: &Config,
    node: &Node,
    text: &str,
    overwrite: bool,
) -> Result<(), Failure> {
    let file = config.secret_file(&node.name);
    atomic_file::write(&file, text, 0o600, overwrite).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => "; run this as root",
            _ => "",
        };
        failed!("cannot write {}: {error}{remedy}", file.display())
    })
}

/// Returns this host's files with a secret or a password's hash.
pub fn all(config: &Config, node: &Node) -> Vec<PathBuf> {
    let beside = ["provider.env", "restic.env"].map(|name| config.file.with_file_name(name));
    let key = config.tls.files(&node.name).map(|files| files.key);
    let with_hashes = config.web.as_ref().map(|_| config.file.clone());
    let all = [config.secret_file(&node.name)].into_iter().chain(beside);
    all.chain(key).chain(with_hashes).collect()
}

/// Takes the files from accounts other than their owner and group. `check` names a
/// file for which that fails.
pub fn close(config: &Config, node: &Node) {
    for file in all(config, node) {
        let facts = file.metadata().ok().filter(Metadata::is_file);
        let Some(facts) = facts.filter(|facts| facts.mode() & 0o006 != 0) else {
            continue;
        };
        // Access for root's own group is no choice that an admin has made.
        let kept = if facts.gid() == 0 { 0o700 } else { 0o770 };
        if std::fs::set_permissions(&file, Permissions::from_mode(facts.mode() & kept)).is_ok() {
            let file = file.display();
            eprintln!("replctl: {file} has secrets, so it is now closed to other accounts");
        }
    }
}
