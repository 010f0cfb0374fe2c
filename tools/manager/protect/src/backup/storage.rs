//! Opens this host's repository, and records the result for the status.

use std::path::Path;

use repl_base::Failure;
use repl_base::system::watched::Stop;
use repl_cluster::admin::backup::Storage;
use repl_cluster::config::{Config, Node};
use repl_service::backups::restic::Repository;
use repl_service::backups::storage::{compare, inspect};

use super::processes::say;

/// A repository in the wrong place causes only a warning, because it is better than none.
pub(super) fn open(
    config: &Config,
    node: &Node,
    file: &Path,
    stop: Stop<'_>,
) -> Result<Repository, Failure> {
    let opened = Repository::from_file(file)
        .and_then(|repository| Ok((inspect(config, node, &repository, stop)?, repository)));
    stop()?;
    let storage = match &opened {
        Ok((storage, _)) => storage.clone(),
        Err(why) => Storage {
            failure: Some(why.line()),
            ..Storage::default()
        },
    };
    if let Err(error) = storage.save(node) {
        say(&format!(
            "warning: cannot record the repository in {}: {error}",
            node.data_dir.display()
        ));
    }
    if let Err(fault) = compare(config, node, &storage) {
        say(&format!("warning: {fault}"));
    }
    opened.map(|(_, repository)| repository)
}
