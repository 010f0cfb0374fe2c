//! Finds the promoter of drbd-reactor that runs a resource's service, and the files that it leaves.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::system::paths::{below, paths_in, text_or_empty};
use repl_base::system::tree::cannot;
use repl_cluster::host::shell::quoted;
use toml::{Table, Value};

use super::instance;

const CONFIG: &str = "/etc/drbd-reactor.toml";
const SNIPPETS: &str = "/etc/drbd-reactor.d";
const DROP_INS: &str = "/run/systemd/system";

/// The file that configures a promoter.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Promoter {
    InConfig,
    /// The snippet's name for `drbd-reactorctl`.
    Snippet(String),
}

impl Promoter {
    /// Returns the step that ends the promoter, and leaves the service running.
    pub(super) fn removal(&self) -> String {
        match self {
            Self::InConfig => {
                format!("remove its promoter from {CONFIG}, and restart drbd-reactor")
            }
            Self::Snippet(name) => format!("run `drbd-reactorctl disable {}`", quoted(name)),
        }
    }
}

/// Returns the command that removes the drop-ins with which drbd-reactor ties units to a resource, if
/// there are any. They outlast the promoter, and let a start of the service promote DRBD.
pub(super) fn removal_of_drop_ins(root: &Path, resource: &str) -> Result<Option<String>, Failure> {
    let own = [
        "drbd-promote@.service",
        "drbd-services@.target",
        "drbd-demote-or-escalate@.service",
    ];
    let own = own.map(|template| instance(template, resource));
    let mut files = Vec::new();
    for dir in paths_in(below(root, DROP_INS.as_ref())).filter(|dir| dir.is_dir()) {
        let (name, text) = (
            dir.file_name().unwrap_or_default(),
            text_of(&dir.join("reactor.conf"))?,
        );
        let name = name.to_string_lossy();
        if !text.is_empty()
            && own
                .iter()
                .any(|unit| name.starts_with(unit) || text.contains(unit))
        {
            files.push(format!("{}/reactor*.conf", quoted(&name)));
        }
    }
    files.sort();
    Ok((!files.is_empty()).then(|| {
        format!(
            "(cd {DROP_INS} && rm {}) && systemctl daemon-reload",
            files.join(" ")
        )
    }))
}

/// Whether a config file has a promoter for the resource. A file that is not TOML counts if it has
/// the name, because the daemon may still run with an earlier version of it.
fn promotes(text: &str, resource: &str) -> bool {
    let Ok(config) = text.parse::<Table>() else {
        return text.contains(resource);
    };
    let promoters = config.get("promoter").and_then(Value::as_array);
    let has_it = |promoter: &Value| {
        promoter
            .get("resources")
            .is_some_and(|all| all.get(resource).is_some())
    };
    promoters.is_some_and(|all| all.iter().any(has_it))
}

fn text_of(file: &Path) -> Result<String, Failure> {
    text_or_empty(file).map_err(cannot("read", file))
}

/// Returns the name of a snippet for the resource whose file has this ending.
fn snippet(root: &Path, resource: &str, ending: &str) -> Result<Option<String>, Failure> {
    let config = text_of(&below(root, CONFIG.as_ref()))?
        .parse::<Table>()
        .unwrap_or_default();
    let dir = PathBuf::from(
        config
            .get("snippets")
            .and_then(Value::as_str)
            .unwrap_or(SNIPPETS),
    );
    for file in paths_in(below(root, &dir)) {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if let Some(name) = name.strip_suffix(ending)
            && promotes(&text_of(&file)?, resource)
        {
            return Ok(Some(name.to_owned()));
        }
    }
    Ok(None)
}

/// Returns the resource's promoter, whether or not drbd-reactor runs now.
pub(super) fn promoter(root: &Path, resource: &str) -> Result<Option<Promoter>, Failure> {
    if promotes(&text_of(&below(root, CONFIG.as_ref()))?, resource) {
        return Ok(Some(Promoter::InConfig));
    }
    Ok(snippet(root, resource, ".toml")?.map(Promoter::Snippet))
}

/// Returns the name of a snippet for the resource that `drbd-reactorctl` has disabled.
pub(crate) fn disabled_snippet(root: &Path, resource: &str) -> Option<String> {
    snippet(root, resource, ".toml.disabled").ok()?
}
