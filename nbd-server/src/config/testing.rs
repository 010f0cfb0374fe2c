//! A config with real directories, for unit tests.

use std::path::PathBuf;

use replicator::meta::volumes::Volumes;
use tempfile::TempDir;

use super::{Config, Node};

/// The resource `pbx`, with the volume `db` of 64 MiB. Nothing listens at its addresses.
pub(crate) struct Site {
    pub(crate) config: Config,
    /// The text of the config. The file does not exist.
    pub(crate) text: String,
    dir: TempDir,
}

impl Site {
    /// Sets up one node for each letter of `names`. The node `w` is a witness.
    pub(crate) fn new(names: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let mut text = "resource = \"pbx\"\njournal = { size = \"16MiB\" }\n\
                        volume = [{ name = \"db\", size = \"64MiB\" }]\n"
            .to_owned();
        for (name, port) in names.chars().zip(7001..) {
            let dir = dir.path().join(name.to_string());
            std::fs::create_dir(&dir).unwrap();
            let role = if name == 'w' {
                "role = \"witness\"\n"
            } else {
                ""
            };
            text += &format!(
                "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{port}\"\n\
                 data_dir = {dir:?}\nrun_dir = {dir:?}\n{role}"
            );
        }
        let config = Config::parse(&dir.path().join("pbx.toml"), &text).unwrap();
        Self { config, text, dir }
    }

    /// Returns the first node.
    pub(crate) fn node(&self) -> &Node {
        &self.config.nodes[0]
    }

    /// Returns a path beside the config file.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the config in which `from` is replaced.
    pub(crate) fn edited(&self, from: &str, to: &str) -> Config {
        assert!(self.text.contains(from), "{from}");
        Config::parse(&self.config.file, &self.text.replace(from, to)).unwrap()
    }

    /// Returns the config with further tables.
    pub(crate) fn with(&self, tables: &str) -> Config {
        Config::parse(&self.config.file, &format!("{}{tables}", self.text)).unwrap()
    }

    /// Returns the volumes as the metadata has them.
    pub(crate) fn volumes(&self) -> Volumes {
        crate::startup::configured_volumes(&self.config)
    }
}
