//! Describes how a server names the directories that have its data.

use std::path::{Path, PathBuf};

/// The texts that name a server's directories, and their syntax.
///
/// A running server and its settings can disagree, and the next start follows the settings. So all
/// sources count.
#[derive(Debug)]
pub struct Places {
    /// The texts. Each line has a key and a value.
    pub sources: &'static [Source],
    /// Whether each host has its own settings. A standby's copy of replicated ones is never used.
    pub are_settings_local: bool,
    /// The characters that end a key.
    pub(crate) separators: &'static [char],
    /// The characters that begin a comment in the middle of a line.
    pub(crate) comments: &'static [char],
    /// The keys whose value is a directory.
    pub(crate) directory_keys: &'static [&'static str],
    /// The keys whose value is a file in such a directory.
    pub(crate) file_keys: &'static [&'static str],
}

/// One place at which a server names directories.
#[derive(Debug, Clone, Copy)]
pub enum Source {
    /// A file of settings, which a host may lack.
    File(&'static str),
    /// A command that prints the settings as options, and needs no running server.
    Options {
        /// The program and its arguments.
        command: &'static [&'static str],
        /// The files and directories that the command reads.
        reads: &'static [&'static str],
    },
    /// A command that asks the running server. It fails if that is stopped, or wants a password.
    Running(&'static [&'static str]),
    /// PostgreSQL's data directory, with its links to the log and to the tablespaces.
    PostgresqlCluster,
}

impl Places {
    pub(crate) const NONE: Self = Self {
        sources: &[],
        are_settings_local: false,
        separators: &[':', '=', '\t'],
        comments: &[],
        directory_keys: &[],
        file_keys: &[],
    };

    /// Returns the absolute directories that the text of a source names.
    #[must_use]
    pub fn parse(&self, text: &str) -> Vec<PathBuf> {
        let directory = |line: &str| {
            let line = line.split(self.comments).next()?.trim();
            let (key, value) = line.split_once(self.separators)?;
            let key = key.trim().trim_start_matches('-').replace('-', "_");
            let path = Path::new(value.trim_start_matches('>').trim().trim_matches('"'));
            let dir = match self.file_keys.contains(&key.as_str()) {
                true => path.parent(),
                false => self.directory_keys.contains(&key.as_str()).then_some(path),
            };
            dir.filter(|dir| dir.is_absolute()).map(Path::to_owned)
        };
        text.lines().filter_map(directory).collect()
    }
}
