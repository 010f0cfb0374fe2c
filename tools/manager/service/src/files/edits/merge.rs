//! Compares an edit with the service's file, and merges the two. A standby's copy is old, so only
//! the changed lines count.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::EditId;
use crate::files::body::{Body, Fingerprint};
use crate::files::class::is_job;
use crate::files::state::{Kind, Sum};

/// A larger edit is recognised only by its whole contents.
const LINES_MAX: usize = 100;

/// An edit without its contents, for another host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    pub path: PathBuf,
    sum: Option<Fingerprint>,
    added: BTreeSet<Line>,
    removed: BTreeSet<Line>,
}

/// The checksum of a line and of its `[section]`. Two phones may have equal lines.
type Line = u32;

fn lines(path: &Path, bytes: &[u8]) -> BTreeSet<Line> {
    let (mut section, mut found) = (&b""[..], BTreeSet::new());
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    // The comments of a crontab have its date.
    let has_dated_comments = is_job(path);
    for line in bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii) {
        match line.first() {
            None => continue,
            Some(b'#') if has_dated_comments => continue,
            Some(b'[') => section = line,
            Some(_) => {}
        }
        // A comment or an include belongs to no section.
        let context = if b"#;".contains(&line[0]) {
            b""
        } else {
            section
        };
        found.insert(crc32fast::hash(&[context, line].concat()));
    }
    found
}

/// A command that removes a line from a standby's missing crontab leaves such a file.
pub(super) fn is_empty_job(path: &Path, bytes: &[u8]) -> bool {
    is_job(path) && lines(path, bytes).is_empty()
}

fn fingerprint(contents: &[u8]) -> Fingerprint {
    Fingerprint::of(Kind::File, &Sum::of(contents))
}

impl Outline {
    /// Returns an outline that only the same body matches.
    pub(super) fn of_whole(path: &Path, after: Option<&Body>) -> Self {
        Self {
            path: path.to_owned(),
            sum: after.map(Body::fingerprint),
            added: BTreeSet::new(),
            removed: BTreeSet::new(),
        }
    }

    pub(super) fn of(path: &Path, before: &[u8], after: &[u8]) -> Self {
        let (old, new) = (lines(path, before), lines(path, after));
        let changed = Some((&new - &old, &old - &new));
        // Without the old text, a removed line would go unnoticed.
        let is_known = !before.is_empty() || is_job(path);
        let changed =
            changed.filter(|(added, removed)| is_known && added.len() + removed.len() <= LINES_MAX);
        let (added, removed) = changed.unwrap_or_default();
        Self {
            path: path.to_owned(),
            sum: Some(fingerprint(after)),
            added,
            removed,
        }
    }

    pub(super) fn id(&self) -> EditId {
        EditId {
            path: self.path.clone(),
            fingerprint: self.sum.clone(),
        }
    }

    pub(super) fn is_used_by(&self, present: &Body) -> bool {
        match present {
            Body::File(bytes) => self.is_in(bytes),
            _ => self.sum == Some(present.fingerprint()),
        }
    }

    /// Whether a file with these contents has the edit.
    fn is_in(&self, bytes: &[u8]) -> bool {
        let present = lines(&self.path, bytes);
        let has_lines = !self.added.is_empty() || !self.removed.is_empty();
        self.sum == Some(fingerprint(bytes))
            || has_lines && self.added.is_subset(&present) && self.removed.is_disjoint(&present)
    }
}

/// Runs a program of diffutils on the texts. Returns whether it has succeeded, and its output.
fn diffutils(program: &str, options: &[&str], texts: &[&[u8]]) -> io::Result<(bool, Vec<u8>)> {
    let (mut command, mut files) = (Command::new(program), Vec::new());
    command.args(options);
    for text in texts {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, text)?;
        command.arg(file.path());
        files.push(file);
    }
    let missing = |error| {
        io::Error::other(format!(
            "{program} does not run ({error}): install diffutils"
        ))
    };
    let output = command.output().map_err(missing)?;
    Ok((output.status.success(), output.stdout))
}

pub(super) fn difference(before: &[u8], after: &[u8]) -> io::Result<String> {
    let has_key = |text| String::from_utf8_lossy(text).contains("PRIVATE KEY-----");
    if has_key(before) || has_key(after) {
        return Ok("The file has a private key, and is not shown.\n".to_owned());
    }
    let options = [
        "--unified=2",
        "--show-function-line=^\\[",
        "--label=before",
        "--label=after",
    ];
    Ok(String::from_utf8_lossy(&diffutils("diff", &options, &[before, after])?.1).into_owned())
}

/// Returns `present` with the change from `before` to `after`.
pub(super) fn merged(
    path: &Path,
    present: &[u8],
    before: &[u8],
    after: &[u8],
) -> io::Result<Vec<u8>> {
    let outline = Outline::of(path, before, after);
    if outline.is_in(present) {
        return Ok(present.to_vec());
    } else if present == before {
        return Ok(after.to_vec());
    } else if let (true, bytes) = diffutils(
        "diff3",
        &["--merge", "--show-overlap"],
        &[present, before, after],
    )? {
        return Ok(bytes);
    }
    // diff3 sees a conflict if both have grown at their end. New sections or jobs cannot conflict.
    let is_whole_text = before.is_empty() && !path.starts_with("/var/spool/cron");
    let tail = after
        .strip_prefix(before)
        .filter(|_| !is_whole_text && present.ends_with(b"\n"));
    let appended = tail
        .filter(|_| outline.added.is_disjoint(&lines(path, present)))
        .map(|tail| [present, tail].concat());
    appended
        .filter(|bytes| outline.is_in(bytes))
        .ok_or_else(|| conflict("the service's file differs in the same place"))
}

pub(super) fn conflict(why: &str) -> io::Error {
    io::Error::other(format!(
        "{why}. Make the change on the active host, or add --whole to replace that file"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "[alice]\npassword = one\ntype = auth\n\n[bob]\npassword = two\n";

    #[test]
    fn an_edit_is_recognised_in_a_newer_file_but_not_in_another_section() {
        let edited = OLD.replace("one", "new");
        let outline = Outline::of("/etc/x".as_ref(), OLD.as_bytes(), edited.as_bytes());
        assert!(
            outline.is_in(
                format!("\u{feff}{edited}[carol]\n")
                    .replace('\n', "\r\n")
                    .as_bytes()
            )
        );
        assert!(!outline.is_in(OLD.as_bytes()));
        assert!(!outline.is_in(OLD.replace("one", "other").replace("two", "new").as_bytes()));
    }

    #[test]
    fn a_private_key_is_not_shown() {
        let key = b"-----BEGIN EC PRIVATE KEY-----\nsecret\n";
        assert!(difference(b"", b"secret\n").unwrap().contains("+secret"));
        assert!(!difference(b"", key).unwrap().contains("secret"));
        assert!(!difference(key, b"").unwrap().contains("secret"));
    }

    #[test]
    fn a_merge_keeps_the_newer_lines_and_refuses_a_conflict() {
        let present = format!("{OLD}[carol]\n");
        let merge = |present: &str, after: String| {
            let bytes = merged(
                "/etc/x".as_ref(),
                present.as_bytes(),
                OLD.as_bytes(),
                after.as_bytes(),
            );
            bytes.ok().map(|bytes| String::from_utf8(bytes).unwrap())
        };
        assert_eq!(
            merge(&present, OLD.replace("one", "new")),
            Some(present.replace("one", "new"))
        );
        assert_eq!(
            merge(&present, format!("{OLD}[dave]\n")),
            Some(format!("{present}[dave]\n"))
        );
        assert_eq!(merge(&present, format!("{OLD}for = bob\n")), None);
        assert_eq!(
            merge(&OLD.replace("one", "other"), OLD.replace("one", "new")),
            None
        );
    }
}
