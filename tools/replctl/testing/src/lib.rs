//! A config with real directories and reserved ports, for unit tests.
//!
//! Only this workspace uses this crate. Nothing here is an interface.

#![allow(clippy::unwrap_used)]

pub mod model;
pub mod released;
mod repld;
#[path = "../../../../integration/src/skip.rs"]
mod skip;

use std::path::PathBuf;

use repl_base::system::port::Port;
use repl_cluster::config::{Config, Node};
use tempfile::TempDir;

pub use repld::{MockRepld, add_volume, example_status, verified, write_lease};
pub use skip::{has_xz, report_skip};

/// The resource `pbx`, with the volume `db` of 4 MiB. Nothing listens at its addresses.
pub struct Site {
    pub config: Config,
    dir: TempDir,
    _ports: Vec<Port>,
}

impl Site {
    /// Sets up the nodes `pbx-a`, `pbx-b` and so on for the letters of `names`. `pbx-w` is a
    /// witness.
    pub fn new(names: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let mut text = "resource = \"pbx\"\njournal = { size = \"16MiB\" }\n\
                        volume = [{ name = \"db\", size = \"4MiB\" }]\n"
            .to_owned();
        let ports = Vec::from_iter(names.chars().map(|_| Port::reserve().unwrap()));
        for (name, port) in names.chars().zip(&ports) {
            let (dir, port) = (dir.path().join(name.to_string()), port.number());
            std::fs::create_dir(&dir).unwrap();
            let role = if name == 'w' {
                "role = \"witness\"\n"
            } else {
                ""
            };
            text += &format!(
                "[[node]]\nname = \"pbx-{name}\"\naddress = \"127.0.0.1:{port}\"\n\
                 data_dir = {dir:?}\nrun_dir = {dir:?}\n{role}"
            );
        }
        let config = Config::parse(&dir.path().join("pbx.toml"), &text).unwrap();
        Self {
            config,
            dir,
            _ports: ports,
        }
    }

    /// Returns the first node.
    pub fn node(&self) -> &Node {
        &self.config.nodes[0]
    }

    /// Returns a path beside the config file.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns the sorted names in a directory beside the config file.
    pub fn names_in(&self, dir: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.path(dir)).unwrap().flatten();
        let mut names =
            Vec::from_iter(entries.map(|entry| entry.file_name().display().to_string()));
        names.sort();
        names
    }
}

/// Checks that `text` contains each of `parts`.
#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
}

/// Runs the whole body of a test in a process of its own, so that it may call
/// [`without_descriptors`].
pub fn alone<F: FnOnce()>(body: F) {
    const MARK: &str = "REPLICATOR_TEST_ALONE";
    if std::env::var_os(MARK).is_some() {
        return body();
    }
    let (_crate, test) = std::any::type_name::<F>().split_once("::").unwrap();
    let output = std::process::Command::new("/proc/self/exe")
        .args(["--exact", test.trim_end_matches("::{{closure}}")])
        .env(MARK, "1")
        .output()
        .unwrap();
    assert_contains(&String::from_utf8_lossy(&output.stdout), &["ok. 1 passed"]);
}

/// Runs `work` while this process can open no file and no socket.
pub fn without_descriptors<T>(work: impl FnOnce() -> T) -> T {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 0, hard).unwrap();
    let result = work();
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
    result
}
