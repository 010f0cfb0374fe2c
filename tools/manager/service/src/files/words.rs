//! Puts lists of paths and names into findings, whose length is limited.

use std::ffi::OsStr;

use repl_cluster::host::shell::quoted;

const NAMED_MAX: usize = 3;
/// The most bytes of arguments in one command. The next finding has the remaining ones.
const ARGUMENTS_BYTES_MAX: usize = 700;

pub(super) fn word(name: impl AsRef<OsStr>) -> String {
    quoted(&name.as_ref().to_string_lossy())
}

/// Joins the first texts, and counts the others.
pub(super) fn some_of(texts: impl IntoIterator<Item = String>) -> String {
    let mut texts = texts.into_iter();
    let first = Vec::from_iter(texts.by_ref().take(NAMED_MAX)).join(", ");
    match texts.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Returns as many whole arguments as fit into a command, if there are any.
pub(super) fn arguments(names: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Option<String> {
    let mut line = String::new();
    for word in names.into_iter().map(word) {
        if line.len() + word.len() < ARGUMENTS_BYTES_MAX {
            line += &format!(" {word}");
        }
    }
    line.strip_prefix(' ').map(str::to_owned)
}
