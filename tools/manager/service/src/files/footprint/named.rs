//! Finds settings, and the paths that they name. No syntax of a server is known here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::fs::Metadata;
use std::path::{Path, PathBuf};

use repl_base::system::anchor::Anchor;
use repl_base::system::mounts;
use repl_base::system::paths::entries_in;
use repl_cluster::host::mount_table::Mount;

use super::look::effective_lines;
use crate::files::class::{has_extension, is_leftover};
use crate::files::state::Place;

const SETTING_BYTES_MAX: u64 = 1 << 20;
const SETTING_EXTENSIONS: [&str; 9] = [
    "conf", "cfg", "cnf", "ini", "toml", "yaml", "yml", "env", "agi",
];
const SOUND_EXTENSIONS: [&str; 7] = ["wav", "gsm", "ulaw", "alaw", "g722", "sln", "sln16"];
const TLS_EXTENSIONS: [&str; 5] = ["pem", "crt", "cer", "cert", "key"];
/// After one of these texts, or one of these words, a line's file need not exist.
const OPTIONAL_AFTER: [&str; 12] = [
    "[ -",
    "[ !",
    "test -",
    "=-",
    "STAT(",
    "Record(",
    "Monitor(",
    "Condition",
    "Optional",
    "tryinclude",
    "exists",
    "is_file",
];
const OPTIONAL_AFTER_WORDS: [&str; 7] =
    ["rm", "mv", "touch", "unlink", "remove", "rename", "isfile"];
const LINKS_MAX: usize = 16;
const UNIT_DIRS: [&str; 3] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
];

/// Whether a file in one of the service's directories is likely to have settings.
pub(in super::super) fn is_setting(path: &Path, file: &Metadata) -> bool {
    file.is_file()
        && file.len() <= SETTING_BYTES_MAX
        && (path.starts_with("/etc") || has_extension(path, &SETTING_EXTENSIONS))
        && !is_leftover(path)
}

pub(super) fn is_sound(path: &Path) -> bool {
    has_extension(path, &SOUND_EXTENSIONS)
}

/// Whether the name is that of a certificate or a key.
pub(super) fn is_for_tls(path: &Path) -> bool {
    has_extension(path, &TLS_EXTENSIONS)
}

/// Returns the contents of a small file whose path has no link.
pub(super) fn own_contents(path: &Path) -> Option<Vec<u8>> {
    let place = Place::open(path).ok()?;
    place
        .filter(|place| place.facts.len() <= SETTING_BYTES_MAX)?
        .contents()
        .ok()
}

/// Returns the contents of the small file to which a path leads.
pub fn contents(table: &[Mount], path: &Path) -> Option<Vec<u8>> {
    own_contents(way_to(table, path)?.last()?)
}

/// The ways in which one text names a path.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Mention {
    pub(super) is_input: bool,
    /// A shell would write to the path.
    pub(super) is_output: bool,
    /// The text tests for the file, creates it or removes it.
    pub(super) is_optional: bool,
    /// The text creates directories.
    pub(super) may_be_made: bool,
}

/// Returns the absolute paths in a text, except those to which a shell would write.
pub fn paths(text: &str) -> BTreeSet<&Path> {
    let inputs = mentions(text)
        .into_iter()
        .filter(|(_, mention)| mention.is_input);
    inputs.map(|(path, _)| path).collect()
}

pub(super) fn mentions(text: &str) -> BTreeMap<&Path, Mention> {
    let may_be_made = ["mkdir", "makedirs", "install -d"]
        .iter()
        .any(|verb| text.contains(verb));
    let (mut found, ends_word) = (BTreeMap::<_, Mention>::new(), |c: char| {
        c.is_whitespace() || "=<>(),;:\"'`&|[]".contains(c)
    });
    for line in effective_lines(text).filter(|line| line.contains('/')) {
        let line = line.split(" ;").next().unwrap_or(line);
        let marks = OPTIONAL_AFTER.iter().filter_map(|mark| line.find(mark));
        let (mut start, mut optional_from) = (0, marks.min().unwrap_or(usize::MAX));
        for piece in line.split_inclusive(ends_word) {
            let before = line[..start].trim_end_matches([' ', '"']);
            // systemd puts marks before a path, and Asterisk assigns with an arrow.
            let word = piece
                .trim_end_matches(ends_word)
                .trim_start_matches(['-', '+', '@', '!', '#']);
            let is_output =
                before.ends_with('>') && !before.ends_with("=>") && !piece.ends_with('<');
            if word.starts_with('/') && !word.starts_with("//") {
                let mention = found.entry(Path::new(word)).or_default();
                mention.is_input |= !is_output;
                mention.is_output |= is_output;
                mention.is_optional |= optional_from < start;
                mention.may_be_made = may_be_made;
            }
            if word
                .rsplit(['/', '.'])
                .next()
                .is_some_and(|verb| OPTIONAL_AFTER_WORDS.contains(&verb))
            {
                optional_from = optional_from.min(start);
            }
            start += piece.len();
        }
    }
    found
}

/// Returns the links on the way to an existing path, and last its target. Leaves shares alone.
pub(crate) fn way_to(table: &[Mount], path: &Path) -> Option<Vec<PathBuf>> {
    let (mut done, mut way) = (PathBuf::new(), Vec::new());
    let mut names = Vec::from_iter(path.iter().rev().map(OsString::from));
    while let Some(name) = names.pop() {
        let next = done.join(&name);
        if name == ".." {
            done.pop();
        } else if name == "." {
        } else if way.len() > LINKS_MAX
            || next == Path::new("/proc")
            || mounts::may_hang(table, &next)
        {
            return None;
        } else if next.symlink_metadata().ok()?.is_symlink() {
            names.extend(next.read_link().ok()?.iter().rev().map(OsString::from));
            way.push(next);
        } else {
            done = next;
        }
    }
    way.push(done);
    Some(way)
}

/// Whether no other account can put a link on the way to `path`. A copy by root would follow that.
pub(super) fn is_fixed(path: &Path) -> bool {
    let nearest = path
        .ancestors()
        .skip(1)
        .find(|dir| dir.symlink_metadata().is_ok());
    nearest.is_some_and(is_of_root)
}

/// Whether only root can change or replace the file or directory.
pub(crate) fn is_of_root(path: &Path) -> bool {
    Anchor::open(path).is_ok_and(|found| found.is_fixed() && found.is_closed())
}

/// Returns the files that add an extension to `path`. A dial plan names a sound without one.
pub(super) fn with_extensions(path: &Path) -> impl Iterator<Item = PathBuf> {
    SOUND_EXTENSIONS
        .into_iter()
        .map(|end| path.with_added_extension(end))
}

/// Returns at most `count_max` entries below `top`, from the top down. `enters` chooses the folders.
pub(super) fn walk(
    table: &[Mount],
    top: &Path,
    count_max: usize,
    enters: impl Fn(&Path) -> bool,
) -> Vec<(PathBuf, Metadata)> {
    let (mut queue, mut found) = (VecDeque::from([top.to_owned()]), Vec::new());
    while let Some(dir) = queue.pop_front().filter(|_| found.len() < count_max) {
        let entries = (!mounts::may_hang(table, &dir) && enters(&dir)).then(|| entries_in(&dir));
        for entry in entries.into_iter().flatten().take(count_max - found.len()) {
            let path = entry.path();
            if !mounts::may_hang(table, &path)
                && let Ok(file) = entry.metadata()
            {
                queue.extend(file.is_dir().then(|| path.clone()));
                found.push((path, file));
            }
        }
    }
    found.sort_by(|one, other| one.0.cmp(&other.0));
    found
}

/// Returns the places of a unit's file, and those of its directories of drop-ins.
pub(super) fn unit_places(unit: &str) -> Vec<(PathBuf, PathBuf)> {
    let template = unit
        .split_once('@')
        .zip(unit.rsplit_once('.'))
        .map(|((name, _), (_, kind))| format!("{name}@.{kind}"));
    let names = template.into_iter().chain([unit.to_owned()]);
    let files = names.flat_map(|name| UNIT_DIRS.map(|dir| Path::new(dir).join(&name)));
    files
        .map(|file| (file.clone(), file.with_added_extension("d")))
        .collect()
}

/// Whether a file in a directory of drop-ins is the operator's. `auto-failover` writes its own.
pub(super) fn is_drop_in(path: &Path) -> bool {
    has_extension(path, &["conf"])
        && !path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .contains("-replicator-")
}
