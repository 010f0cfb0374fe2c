//! Recognises why restic has failed. Version 0.14 has the same exit code for all these causes.

/// How file systems, SFTP, REST and object stores report that they are full, without the spaces.
const FULL: [&str; 7] = [
    "nospaceleft",
    "quota",
    "ssh_fx_failure",
    "insufficientstorage",
    "storagefull",
    "minimumfree",
    "capexceeded",
];

/// One failure can have several causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Full,
    /// Another process has an exclusive lock.
    Locked,
    /// `init` has found a repository.
    Exists,
    /// The key does not fit the repository's config.
    KeyMismatch,
    /// `check` has found errors.
    Damaged,
    /// The index lacks a piece of a file.
    UnknownBlob,
    /// `restore` has tried all files, and some have failed.
    SomeFiles,
}

impl Cause {
    /// Whether restic's `errors` name this cause.
    pub fn is_in(self, errors: &str) -> bool {
        match self {
            Self::Full => {
                let text = errors.to_lowercase().replace(' ', "");
                FULL.iter().any(|words| text.contains(words))
            }
            Self::Locked => errors.contains("already locked"),
            Self::Exists => errors.contains("already"),
            Self::KeyMismatch => errors.contains("config or key"),
            Self::Damaged => {
                errors.contains("repository contains errors")
                    || errors.contains("LoadIndex returned errors")
            }
            Self::UnknownBlob => errors.to_lowercase().contains("unknown blob"),
            Self::SomeFiles => errors.contains("Fatal: There were "),
        }
    }
}
