//! Refuses a verb whose user may not read the node's files. Without this check, a missing `sudo`
//! looks like nodes that are down, or like files that are missing.

use std::path::PathBuf;

use repl_base::Failure;
use repl_base::system::host::denial;
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::{Config, Node};

use super::verb::Verb;

/// Whether the user may read the key that a query of another node needs.
pub(super) fn may_ask_peers(config: &Config, node: &Node) -> bool {
    denial(&key_file(config, node)).is_none()
}

fn key_file(config: &Config, node: &Node) -> PathBuf {
    match config.tls.files(&node.name) {
        Some(files) => files.key,
        None => config.secret_file(&node.name),
    }
}

/// Fails if the user lacks the permissions that `verb` needs on this host.
pub(super) fn require(verb: &Verb, config: &Config, node: &Node) -> Result<(), Failure> {
    let key = key_file(config, node);
    let (socket, meta) = (node.admin_socket(), node.meta_path());
    // The exit code is the one that each verb has when it cannot do its work.
    let (paths, code): (Vec<PathBuf>, _) = match verb {
        Verb::Status { all: true, .. }
        | Verb::Status { nagios: true, .. }
        | Verb::Top(_)
        | Verb::CanStop { .. } => (vec![key], ExitCode::Unreachable),
        Verb::Create { .. }
        | Verb::Drbd(_)
        | Verb::Protect(_)
        | Verb::Files(_)
        | Verb::Restore(_) => (vec![socket, meta, key], ExitCode::Failed),
        Verb::Undo(_) => (vec![socket, meta, key], ExitCode::Unreachable),
        Verb::Dump { .. } => (vec![meta], ExitCode::Failed),
        Verb::Certs(_) => (vec![key], ExitCode::Failed),
        // These name the file that they cannot open, and may not need the daemon.
        Verb::Check { .. } | Verb::Web { .. } => return Ok(()),
        Verb::Events(args) if args.is_past() => return Ok(()),
        Verb::Attach(_) => (vec![node.nbd_socket()], ExitCode::Failed),
        _ => (vec![socket], ExitCode::Unreachable),
    };
    match paths.iter().find_map(|path| denial(path)) {
        Some(text) => Err(AdminError::new(code, text).into()),
        None => Ok(()),
    }
}
