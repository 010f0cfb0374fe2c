//! The `[undo]` table, and the keys under `[[node]]` that override it for one node.

use std::path::{Path, PathBuf};

use data_path::channel::UndoParams;
use serde::{Deserialize, Serialize};

use super::limits::UNDO_BYTES_MIN;
use super::scrub::parse_duration;
use super::table::{Located, Result, Table};
use super::{Config, Node, NodeRole, Refusal, keys};

/// The default of `keep`.
const KEEP_MS_DEFAULT: u64 = 14 * 86_400_000;
const FILE_NAME: &str = "undo.rings";

/// The undo file of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndoFile {
    /// The file's path.
    pub path: PathBuf,
    /// The file's size, a multiple of 4 KiB.
    pub bytes: u64,
    /// The age at which a point is erased.
    pub keep_ms: u64,
}

impl From<UndoFile> for UndoParams {
    fn from(file: UndoFile) -> Self {
        Self {
            path: file.path,
            bytes: file.bytes,
            keep_ms: file.keep_ms,
        }
    }
}

/// The undo settings of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// `None` if undo is off.
    pub(crate) bytes: Option<u64>,
    pub(crate) keep_ms: u64,
    /// `None` for `data_dir`.
    pub(crate) dir: Option<PathBuf>,
}

impl Config {
    /// Returns the undo file of a node, or `None` if undo is off there.
    pub fn undo_file(&self, node: &Node) -> Option<UndoFile> {
        node.undo.bytes.map(|bytes| UndoFile {
            path: node.undo_path(),
            bytes,
            keep_ms: node.undo.keep_ms,
        })
    }

    /// Returns the path of a node's undo file, also if undo is off.
    pub fn undo_path(&self, node: &Node) -> PathBuf {
        node.undo_path()
    }

    /// Returns the place where an earlier config may have left an undo file with old data.
    pub fn obsolete_undo_path(&self, node: &Node) -> Option<PathBuf> {
        match self.undo_file(node) {
            Some(file) => Some(node.data_dir.join(FILE_NAME)).filter(|path| *path != file.path),
            None => Some(node.undo_path()),
        }
    }
}

impl Node {
    pub fn undo_path(&self) -> PathBuf {
        self.undo_path_in(self.undo.dir.as_deref())
    }

    /// Resources and nodes may share an `undo_dir`, so the file there has both names. No name can
    /// contain the `@` between them.
    pub(crate) fn undo_path_in(&self, undo_dir: Option<&Path>) -> PathBuf {
        match undo_dir {
            Some(dir) => dir.join(format!("{}@{}.{FILE_NAME}", self.resource, self.name)),
            None => self.data_dir.join(FILE_NAME),
        }
    }
}

/// Parses `[undo]` into the settings of a data node that overrides nothing.
pub(super) fn common(root: &Table<'_>) -> Result<Settings> {
    let mut settings = Settings {
        keep_ms: KEEP_MS_DEFAULT,
        ..Settings::default()
    };
    let Some(table) = root.section("undo", "a table [undo]")? else {
        return Ok(settings);
    };
    table.reject_unknown_keys(&keys::UNDO)?;
    settings.bytes = Some(size(&table, "size", "size = \"100GiB\"")?);

    let known = "a time from \"1s\" to \"3650d\", such as \"14d\" or \"12h\"";
    if let Some(keep) = table.opt_word("keep", known, parse_duration)? {
        settings.keep_ms = keep.as_secs() * 1000;
    }
    Ok(settings)
}

/// Applies the keys of one `[[node]]` table to the `common` settings.
pub(super) fn of_node(table: &Table<'_>, node: &Node, common: &Settings) -> Result<Settings> {
    if node.role == NodeRole::Witness {
        let mut keys = ["undo_size", "undo_dir"].into_iter();
        return match keys.find_map(|key| Some((key, table.get(key)?))) {
            Some((key, value)) => table.refuse(&value.span(), Refusal::UndoOnWitness(key)),
            None => Ok(Settings::default()),
        };
    }
    let example = "undo_size = \"100GiB\" or undo_size = \"none\"";
    let mut settings = common.clone();
    match table.get("undo_size").map(|value| value.get_ref().as_str()) {
        None => {}
        Some(Some("none")) => settings.bytes = None,
        Some(_) => settings.bytes = Some(size(table, "undo_size", example)?),
    }
    if let Some(text) = table.opt_text("undo_dir", "undo_dir = \"/srv/undo\"")? {
        let dir = table.expand("undo_dir", &text, &node.name)?;
        settings.dir = (dir != node.data_dir).then_some(dir);
    }
    Ok(settings)
}

fn size(table: &Table<'_>, key: &'static str, example: &'static str) -> Result<u64> {
    let Located { value: bytes, span } = table.size(key, example)?;
    if bytes < UNDO_BYTES_MIN {
        return table.refuse(&span, Refusal::UndoTooSmall { key, bytes });
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::Site;

    #[test]
    fn a_node_overrides_the_common_settings_and_peers_do_not_compare_them() {
        let mut site = Site::new("abcw");
        assert_eq!(site.config.undo_file(site.node()), None);
        site.text = site.text.replace("\"b\"\n", "\"b\"\nundo_size = 'none'\n");
        site.text = site
            .text
            .replace("\"c\"\n", "\"c\"\nundo_size = '1G'\nundo_dir = '/u'\n");
        let config = site.with("[undo]\nsize = '16MiB'\nkeep = '90s'");
        let file = |path, bytes| {
            Some(UndoFile {
                path,
                bytes,
                keep_ms: 90_000,
            })
        };
        let (a, c) = (site.path("a/undo.rings"), "/u/pbx@c.undo.rings".into());
        assert_eq!(
            Vec::from_iter(config.nodes.iter().map(|node| config.undo_file(node))),
            [file(a, 16 << 20), None, file(c, 1 << 30), None]
        );
        assert_eq!(config.digest(), site.config.digest());
    }

    #[test]
    fn a_bad_setting_is_refused_with_its_remedy() {
        let site = Site::new("aw");
        // A node without undo removes a file with this name.
        let store = format!(", store = {:?}", site.path("a/undo.rings"));
        for (after, added, words) in [
            ("\"w\"\n", "undo_dir = '/u'\n", "remove undo_dir"),
            ("\"a\"\n", "undo_size = 0\n", "undo_size = \"none\""),
            ("\"a\"\n", "undo_dir = 'u'\n", "start it with /"),
            (
                "\"pbx\"\n",
                "undo = { size = '1G', keep = '0d' }\n",
                "\"14d\"",
            ),
            ("\"64MiB\"", &store, "the undo file would both use"),
        ] {
            let text = site.text.replace(after, &format!("{after}{added}"));
            let error = Config::parse(&site.config.file, &text)
                .unwrap_err()
                .to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
