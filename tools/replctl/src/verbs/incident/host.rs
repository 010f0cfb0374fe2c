//! Collects the files of this host, before its secrets are removed.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::system::programs::is_in_path;
use repl_cluster::admin::timestamp;
use repl_cluster::config::{Config, ConfigError, Node, is_name};
use repl_cluster::host::child::Waited;
use repl_cluster::host::lossy;
use repl_cluster::host::runner::{Capture, Runner};
use repl_cluster::node::running;
use serde_json::Value;

use super::{Files, config, journal};

/// The time limit for one program. `check` can wait for a hung disk.
pub(super) const PROGRAM_LIMIT: Duration = Duration::from_secs(60);

/// The one file that has no text of the site.
pub(super) const VERSIONS: &str = "versions.txt";
const STATUS: &str = "status.txt";
const CHECK: &str = "check.txt";
const CONFIG: &str = "config.toml";
/// The config of `repld`, if it differs from the file.
const RUNNING_CONFIG: &str = "running-config.toml";
const JOURNAL: &str = "journal.log";
const KERNEL: &str = "kernel.log";
pub(super) const FILES: [&str; 7] = [
    VERSIONS,
    STATUS,
    CHECK,
    CONFIG,
    RUNNING_CONFIG,
    JOURNAL,
    KERNEL,
];

pub(super) struct Host<'a> {
    pub(super) file: &'a Path,
    pub(super) name: &'a str,
    /// The config of the file, or else that of the running `repld`.
    config: Option<Config>,
    /// The text of the file, which may be invalid.
    pub(super) text: String,
    /// The text with which `repld` runs.
    pub(super) running_text: Option<String>,
}

impl<'a> Host<'a> {
    /// Fails if the command names the wrong file or node, but not for a mistake in the file.
    pub(super) fn find(file: &'a Path, name: &'a str) -> Result<Self, Failure> {
        let config = match in_use::choose(file, name, Renamed::Follow) {
            Ok((config, _)) => {
                config.local_node(name)?;
                Some(config)
            }
            // The name becomes a directory of the archive.
            Err(ConfigError::Refused { .. }) if is_name(name) => None,
            Err(error) => return Err(error.into()),
        };
        let text = Config::read(file)
            .ok()
            .and_then(|bytes| Config::text(&bytes));
        let daemon = running::find(file, name);
        Ok(Self {
            file,
            name,
            config,
            text: text.unwrap_or_default(),
            running_text: daemon.and_then(|daemon| running::published_text(daemon.pid, name)),
        })
    }

    pub(super) fn node(&self) -> Option<(&Config, &Node)> {
        let config = self.config.as_ref()?;
        Some((config, config.node(self.name).ok()?.1))
    }

    /// Returns the resource's name. Without a config, that is the usual name of its file.
    pub(super) fn resource(&self) -> String {
        match &self.config {
            Some(config) => config.resource.clone(),
            None => self.instance(),
        }
    }

    /// Returns the name after the `@` of our units.
    fn instance(&self) -> String {
        let stem = self.file.file_stem().unwrap_or_default();
        stem.to_string_lossy().into_owned()
    }

    pub(super) fn files(&self, since: SystemTime) -> Files {
        let shown = config::shown(self.file, &self.text);
        let running = self
            .running_text
            .as_ref()
            .filter(|text| **text != self.text);
        let running = running.map(|text| (RUNNING_CONFIG, config::shown(self.file, text).text));
        let files = [
            (VERSIONS, versions()),
            (STATUS, self.output_of(&["status", "--verbose"])),
            (CHECK, self.output_of(&["check", "--verbose"])),
            (CONFIG, shown.text),
            (JOURNAL, journal::of_units(&self.instance(), since)),
            (KERNEL, journal::of_kernel(since)),
        ];
        let all = files.into_iter().chain(running);
        all.map(|(name, text)| (name.to_owned(), text.into()))
            .collect()
    }

    fn replctl(&self, arguments: &[&str]) -> Command {
        let mut replctl = own_program();
        replctl.arg("--config").arg(self.file);
        replctl.args(["--node", self.name]).args(arguments);
        replctl
    }

    /// Returns all that a verb prints, whatever its exit code.
    pub(super) fn output_of(&self, arguments: &[&str]) -> String {
        output_of(&mut self.replctl(arguments))
    }

    pub(super) fn json_of(&self, arguments: &[&str]) -> Option<Value> {
        let output =
            repl_base::system::programs::finish(&mut self.replctl(arguments), PROGRAM_LIMIT);
        serde_json::from_slice(&output.ok()?.stdout).ok()
    }
}

fn own_program() -> Command {
    Command::new(std::env::current_exe().unwrap_or_else(|_| "replctl".into()))
}

fn output_of(command: &mut Command) -> String {
    let runner = Runner {
        capture: Capture::Merged,
        output_bytes_max: 1 << 20,
        ..Runner::within(PROGRAM_LIMIT)
    };
    match runner.run(command.stdin(Stdio::null())) {
        Ok((waited, output)) => {
            let text = String::from_utf8_lossy(&output.stdout);
            match waited {
                Waited::Exited if output.status.success() => text.into_owned(),
                Waited::Exited => format!("{text}[{}]\n", output.status),
                _ => format!("{text}[no result in {} s]\n", PROGRAM_LIMIT.as_secs()),
            }
        }
        Err(error) => format!(
            "[cannot run {}: {error}]\n",
            command.get_program().display()
        ),
    }
}

/// Returns the versions of the installed programs. The status has that of the running `repld`.
fn versions() -> String {
    let mut text = format!("collected at {}\n", timestamp(SystemTime::now()));
    text += &output_of(own_program().arg("--version"));
    for (program, option) in [
        ("repld", "--version"),
        ("uname", "-srvm"),
        ("systemctl", "--version"),
        ("pacemakerd", "--version"),
        ("corosync", "-v"),
    ] {
        if is_in_path(program) {
            let output = output_of(Command::new(program).arg(option));
            text.extend(output.lines().next().map(|line| format!("{line}\n")));
        }
    }
    let release = lossy::read("/etc/os-release").unwrap_or_default();
    let system = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    text.extend(system.map(|name| format!("{}\n", name.trim_matches('"'))));
    text
}
