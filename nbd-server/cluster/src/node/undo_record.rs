//! The record of the undo settings that `repld` has accepted, `DATA_DIR/undo.json`.
//!
//! The config may have an edit whose loss of points the operator has not confirmed. A start and the
//! tools then find the undo file through this record.

use std::path::PathBuf;

use crate::config::Node;
use crate::config::undo::Settings;
use crate::host::{atomic_file, bounded, durable};

impl Node {
    /// Returns the path of the record.
    #[must_use]
    pub fn undo_record_path(&self) -> PathBuf {
        self.data_dir.join("undo.json")
    }

    /// Returns the recorded settings. There are none while undo is off, or after version 0.7.0.
    pub(crate) fn recorded_undo(&self) -> Option<Settings> {
        serde_json::from_slice(&bounded::read(self.undo_record_path()).ok()?).ok()
    }

    /// Records this node's undo settings, unless the record has them. May block on a disk.
    ///
    /// A failure is only logged: a start compares the record with the files that it finds.
    pub fn record_undo(&self) {
        let (path, wanted) = (self.undo_record_path(), self.undo.bytes.map(|_| &self.undo));
        let result = match wanted {
            _ if self.recorded_undo().as_ref() == wanted => Ok(()),
            Some(settings) => serde_json::to_string(settings)
                .map_err(Into::into)
                .and_then(|text| atomic_file::write(&path, &text, 0o644, true)),
            None => durable::remove(&path),
        };
        if let Err(error) = result {
            tracing::warn!(
                "cannot record the undo settings in {}: {error}",
                path.display()
            );
        }
    }

    /// Returns the path of the file that holds this node's points. Without one, returns the path in
    /// the config.
    #[must_use]
    pub fn undo_path_in_use(&self) -> PathBuf {
        let other = self.recorded_undo().filter(|it| it.dir != self.undo.dir);
        let path = other.map(|settings| self.undo_path_in(settings.dir.as_deref()));
        path.filter(|path| path.exists())
            .unwrap_or_else(|| self.undo_path())
    }
}

#[cfg(test)]
mod tests {
    use crate::fixtures::Site;

    #[test]
    fn the_recorded_file_is_in_use_while_it_exists_and_undo_is_on() {
        let site = Site::new("a");
        let keys = format!("\"a\"\nundo_size = '16M'\nundo_dir = {:?}\n", site.path(""));
        let (off, on) = (site.node(), &site.edited("\"a\"\n", &keys).nodes[0]);
        on.record_undo();
        assert_eq!(off.undo_path_in_use(), off.undo_path());
        std::fs::write(on.undo_path(), "").unwrap();
        assert_eq!(off.undo_path_in_use(), on.undo_path());
        off.record_undo();
        assert_eq!(off.undo_path_in_use(), off.undo_path());
    }
}
