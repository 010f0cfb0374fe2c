//! `replctl check --new-config`: judges a file as if it had replaced the host's config.

use std::path::Path;

use repl_base::Failure;
use repl_cluster::config::{Config, DEFAULT_FILE};

use super::adjust;

/// Checks `file` for node `name`. Its secret and its unit are those of the path `installed`.
pub(super) fn check(file: &Path, installed: &Path, name: &str) -> Result<(), Failure> {
    let bytes = Config::read(file)?;
    // An error in the text must name the file that has it.
    let draft = Config::from_bytes(file, &bytes)?;
    draft.local_node(name)?;
    let installed = match installed == Path::new(DEFAULT_FILE) && !installed.exists() {
        true => installed.with_file_name(format!("{}.toml", draft.resource)),
        false => installed.to_owned(),
    };
    let wanted = Config::from_bytes(&installed, &bytes)?;
    let (_, node) = wanted.local_node(name)?;
    if let Some(text) = repl_base::system::host::denial(&node.admin_socket()) {
        bail!("{text}");
    }
    let Some(daemon) = repl_check::daemon(&wanted, node) else {
        return repl_check::before_installing(&wanted, node, &repl_service_check::rows());
    };
    let (_, node) = daemon.config.node(name)?;
    let wanted = Config::from_bytes(&daemon.config.file, &bytes)?;
    let lines = adjust::preview(Some(&daemon.config), &wanted, &bytes, node)?;
    adjust::print_lines(&lines, false)
}
