//! `init --start`: formats this host's node, and enables and starts its systemd unit.

use std::path::Path;
use std::process::{Command, Stdio};

use nbd_server::config::{Config, DEFAULT_FILE, Node};
use nbd_server::shell;

use crate::Failure;
use crate::create::{self, Contents};

/// Returns the systemd unit for this config, or `None` if the file is outside the units' directory.
pub(crate) fn unit(config: &Config) -> Option<String> {
    let has_units = config.file.parent() == Path::new(DEFAULT_FILE).parent();
    let stem = config.file.file_stem().filter(|_| has_units)?;
    Some(format!("repld@{}", stem.display()))
}

pub(super) fn start(config: &Config, node: &Node, unit: &str) -> Result<(), Failure> {
    create::refuse_unmounted(config, node)?;
    create::create(config, node, false, Contents::Zeroed)?;
    enable(node, unit)
}

/// Enables and starts the unit of a node that has been created.
pub(crate) fn enable(node: &Node, unit: &str) -> Result<(), Failure> {
    let words = ["systemctl", "enable", "--now", unit];
    let command = words.map(shell::quoted).join(" ");
    let ended = Command::new(words[0])
        .args(&words[1..])
        .stdin(Stdio::null())
        .status();
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Failure::Failed(format!(
            "{} was created but did not start: {command} ended with {status}; see journalctl -u \
             {unit}",
            node.name
        ))),
        Err(error) => Err(Failure::Failed(format!(
            "{} was created but did not start: {command}: {error}",
            node.name
        ))),
    }
}
