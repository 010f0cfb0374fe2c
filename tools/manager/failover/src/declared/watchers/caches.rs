//! Empties the caches in which a server would find this host's old settings.

use std::io::{self, ErrorKind};
use std::path::Path;

use repl_base::system::anchor::Anchor;
use repl_base::system::tree;

/// Keeps the directory itself, which the server's account could not create again.
pub(super) fn empty(dir: &Path) -> io::Result<()> {
    let anchor = match Anchor::open(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // Root may have linked the cache to a place that other programs use too.
    if anchor.is_sticky() {
        return Err(io::Error::other("all accounts share that directory"));
    }
    let mut result = Ok(());
    for entry in anchor.path().read_dir()? {
        result = result.and(tree::remove(&anchor.real().join(entry?.file_name())));
    }
    result.map_err(|why| io::Error::other(why.to_string()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_the_entries_of_the_cache_are_removed() {
        let top = tempfile::tempdir().unwrap();
        let path = |name| top.path().join(name);
        for file in ["cache/a", "cache/inner/b", "other/c"].map(path) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        symlink(path("other"), path("cache/link")).unwrap();
        fs::set_permissions(path("other"), PermissionsExt::from_mode(0o1777)).unwrap();
        assert!(empty(&path("cache/link")).is_err());
        empty(&path("cache")).unwrap();
        empty(&path("missing")).unwrap();
        assert_eq!(path("cache").read_dir().unwrap().count(), 0);
        assert!(path("other/c").exists());
    }
}
