//! The change that the operator has asked for.

use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::procedure::Consent;
use repl_base::system::tree::cannot;
use repl_cluster::config::Config;
use repl_service::containers;
use repl_service::files::carry::proposal::Proposal;
use repl_service::files::class::is_below;
use repl_service::files::lists::{self, List};

#[derive(Debug, Clone)]
pub struct Request {
    /// The parsed `text`, with the absolute path that it gets on all hosts.
    pub(super) config: Config,
    pub(super) text: String,
    pub(super) consent: Consent,
    /// Whether the screen leaves out the lines that would repeat others.
    pub(super) is_brief: bool,
    /// The command line that repeats the request.
    pub(super) command: String,
    /// The only change that the hosts may get. `None` for `adjust --all`, which covers the whole file.
    pub only: Option<ClassChange>,
    /// The `--timeout` of each host's `adjust`.
    pub timeout_seconds: Option<u64>,
}

impl Request {
    /// Returns the request to make `text` the contents of `file` on all hosts.
    pub fn new(
        file: &Path,
        text: String,
        consent: Consent,
        command: String,
    ) -> Result<Self, Failure> {
        let file = std::path::absolute(file).map_err(cannot("find", file))?;
        Ok(Self {
            config: Config::parse(&file, &text)?,
            text,
            consent,
            is_brief: repl_base::ui::output::is_brief() && consent != Consent::DryRun,
            command,
            only: None,
            timeout_seconds: None,
        })
    }
}

/// The edit of `files carry`, `compare` or `local`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassChange {
    pub list: List,
    /// Includes the paths that have the class on this host: another host may have missed them.
    pub paths: Vec<PathBuf>,
    /// The paths whose first contents this host gives to the volume.
    pub seeds: Proposal,
}

impl ClassChange {
    /// Returns the text of a config with this edit.
    pub fn applied(&self, file: &Path, text: &str) -> Result<String, Failure> {
        let old = Config::parse(file, text)?.service.unwrap_or_default();
        let (mut paths, carries) = (self.paths.clone(), self.list == List::Carry);
        paths.retain(|path| !carries || !is_below(path, &old.carry));
        let mut new = lists::moved(&old, &paths, self.list)?;
        if carries {
            new = containers::with_projects(&new);
        }
        lists::rewritten(text, &old, &new)
    }
}
