//! Small operations on paths and directories.

use std::fs::{self, DirBuilder, DirEntry};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use repl_cluster::manager::host::settings;

/// The most of another program's settings file that is read. That holds about 20,000 phones.
const SETTINGS_BYTES_MAX: u64 = 32 << 20;

/// Returns the text of another program's settings. It is empty unless they are a readable file.
pub fn settings_text(file: impl AsRef<Path>) -> String {
    settings::read(file.as_ref(), SETTINGS_BYTES_MAX).unwrap_or_default()
}

/// Returns a file's text, which is empty if there is no file.
pub fn text_or_empty(file: impl AsRef<Path>) -> io::Result<String> {
    match repl_cluster::host::lossy::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        text => text,
    }
}

/// Resolves the symbolic links in `path`. Returns a path that cannot be resolved unchanged.
pub fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Returns the full path, with its links. Returns `path` unchanged without a current directory.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Appends `path` to `root`, even if `path` is absolute.
pub fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

/// Returns the readable entries of a directory. A missing directory has none.
pub fn entries_in(dir: impl AsRef<Path>) -> impl Iterator<Item = DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

pub fn paths_in(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    entries_in(dir).map(|entry| entry.path())
}

/// Replaces a file in one step, without a sync. For state that a reboot makes obsolete.
pub fn replace(file: &Path, contents: impl AsRef<[u8]>) -> io::Result<()> {
    let draft = file.with_extension("new");
    fs::write(&draft, contents)?;
    fs::rename(draft, file)
}

/// Creates `dir` and its missing parents with mode 700. Does not sync them.
pub fn create_private_dirs(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_counts_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(text_or_empty(dir.path().join("missing")).unwrap(), "");
        assert!(text_or_empty(dir.path()).is_err());
    }
}
