//! The durable mark of a host that has failed a drill without losing an item.

use std::path::PathBuf;

use repl_cluster::config::Node;
use repl_cluster::host::durable;
use repl_cluster::manager::admin::offer::failure_path;
use repl_service::say;

pub(super) struct FailureMark {
    file: PathBuf,
    is_set: bool,
}

impl FailureMark {
    pub(super) fn load(node: &Node) -> Self {
        let file = failure_path(node);
        Self {
            is_set: file.exists(),
            file,
        }
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set
    }

    /// If the file cannot be changed, the new state lasts only as long as this process.
    pub(super) fn set(&mut self, is_set: bool) {
        let result = match (std::mem::replace(&mut self.is_set, is_set), is_set) {
            (false, true) => durable::write(&self.file, b"", 0o600, true),
            (true, false) => durable::remove(&self.file),
            _ => Ok(()),
        };
        if let Err(error) = result {
            say(&format!(
                "warning: cannot change {}: {error}",
                self.file.display()
            ));
        }
    }
}
