//! Keeps the undamaged files of a failed trial restore, and lists the others.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use repl_base::Failure;
use repl_base::system::anchor::Entry;
use repl_base::system::tree;
use repl_service::backups::cause::Cause;

use super::source::Source;
use crate::protect::job::say;

/// The words before each path that restic could not restore. A colon and the cause follow the path.
const SKIPPED: &str = "ignoring error for ";
/// The end of the name of a file that has only a part of its data.
const SUFFIX: &str = ".damaged";
const PATH_BYTES_MAX: usize = 4096;

/// Completes the download in `dir`, which has ended with restic's `errors`. Returns a description of
/// the result, or `None` if the failure was not one of single files.
pub(super) fn run(
    source: &Source,
    dir: &Path,
    mut errors: String,
) -> Result<Option<String>, Failure> {
    let (repository, snapshot, stop) = (&source.repository, &source.snapshot, &|| Ok(()));
    let (mut lost, mut has_succeeded) = (BTreeSet::new(), false);
    // restic restores no file at all while the index lacks a piece of one.
    if Cause::UnknownBlob.is_in(&errors) {
        let unwanted = Vec::from_iter(source.unwanted.iter().map(|name| format!("/{name}")));
        lost = repository.incomplete_files(snapshot, stop)?;
        lost.retain(|path| !unwanted.iter().any(|top| Path::new(path).starts_with(top)));
        let mut restic = repository.download_except(snapshot, lost.iter().chain(&unwanted), dir);
        has_succeeded = restic.run(stop).is_ok();
        errors = restic.errors;
    }
    if !has_succeeded && !Cause::SomeFiles.is_in(&errors) {
        return Ok(None);
    }
    lost.extend(rename_incomplete(dir, &errors)?);
    say("\nThese files and directories are damaged or missing:");
    for path in &lost {
        say(&format!(
            "  {}",
            repl_base::text::line(path.trim_start_matches('/'))
        ));
    }
    Ok(Some(format!(
        "All files except the {} listed are in {}, and a partial one ends in {SUFFIX}",
        lost.len(),
        dir.display()
    )))
}

/// Renames each file that `errors` name, with its hard links. Returns all affected paths.
fn rename_incomplete(dir: &Path, errors: &str) -> Result<BTreeSet<String>, Failure> {
    let mut files = Vec::new();
    tree::walk(dir, |path, file| {
        let name = format!("/{}", path.strip_prefix(dir).unwrap_or(path).display());
        files.extend(file.is_file().then(|| (name, file.ino(), path.to_owned())));
        Ok(())
    })?;
    let present = BTreeSet::from_iter(files.iter().map(|(name, ..)| name.as_str()));
    let mut lost = BTreeSet::new();
    for (start, _) in errors.match_indices(SKIPPED) {
        let rest = &errors[start + SKIPPED.len()..];
        // The errors of --verify have the full path.
        let rest = rest
            .strip_prefix(&*dir.to_string_lossy())
            .filter(|rest| rest.starts_with('/'))
            .into_iter()
            .chain([rest]);
        // A name can contain a colon or a line break itself.
        let names = rest.flat_map(|rest| {
            let ends = rest.match_indices(": ").map(|(end, _)| end);
            ends.take_while(|end| *end <= PATH_BYTES_MAX)
                .map(|end| &rest[..end])
        });
        let names = Vec::from_iter(names);
        let name = names.iter().rfind(|name| present.contains(*name));
        lost.extend(name.or(names.first()).map(|name| (*name).to_owned()));
    }
    let named = files.iter().filter(|(name, ..)| lost.contains(name));
    let inodes = BTreeSet::from_iter(named.map(|(_, inode, _)| *inode));
    for (name, _, path) in files.iter().filter(|(_, inode, _)| inodes.contains(inode)) {
        let mut renamed = path.clone().into_os_string();
        renamed.push(SUFFIX);
        // If the new name is taken or too long, the partial file is only deleted.
        let _ = Entry::of(renamed.as_ref()).and_then(|to| fs::hard_link(Entry::of(path)?, to));
        tree::remove(path)?;
        lost.insert(name.clone());
    }
    Ok(lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_partial_file_keeps_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        for name in ["a", "a: b\nc", "read"] {
            fs::write(path(name), "").unwrap();
        }
        fs::hard_link(path("a: b\nc"), path("link")).unwrap();
        let errors = format!(
            "{SKIPPED}/a: b\nc: bad: data\n{SKIPPED}/gone: no: file\n{SKIPPED}{}: differs\n",
            path("read").display()
        );
        let lost = rename_incomplete(dir.path(), &errors).unwrap();
        assert_eq!(
            Vec::from_iter(lost),
            ["/a: b\nc", "/gone", "/link", "/read"]
        );
        let exist = ["a", "link.damaged", "link", "read"].map(|name| path(name).exists());
        assert_eq!(exist, [true, true, false, false]);
    }
}
