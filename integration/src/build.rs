//! Builds the programs that the demo and the tests start.

// The demo has no library, because it must build at once.
#[path = "../../tools/replctl/demo/src/cargo.rs"]
mod cargo;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;

use tools::cluster::{ClusterError, Programs};

/// The environment variable that names a directory of prebuilt programs. If it is set, nothing is
/// built.
pub const PROGRAMS_DIR: &str = "REPLICATOR_PROGRAMS";

/// An error from building or locating the programs.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// Cargo did not start.
    #[error("can not run {}: {source}", cargo.display())]
    Cargo {
        /// The path of Cargo.
        cargo: PathBuf,
        /// The error from starting it.
        source: io::Error,
    },
    /// The build failed.
    #[error("`cargo build --release -p nbd-server -p tools` failed; its messages are above")]
    Failed,
    /// Cargo's output does not list this program.
    #[error("cargo built no program {0}")]
    NoProgram(&'static str),
    /// A program is missing from the directory in [`PROGRAMS_DIR`].
    #[error(transparent)]
    Programs(#[from] ClusterError),
}

/// Builds `repld` and the tools in release mode, and returns their paths.
pub fn build_programs() -> Result<Programs, BuildError> {
    if let Some(dir) = std::env::var_os(PROGRAMS_DIR) {
        return Ok(Programs::in_dir(Path::new(&dir))?);
    }
    let mut command = cargo::command();
    let cargo = PathBuf::from(command.get_program());
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.toml");
    let output = command
        .args([
            "build",
            "--release",
            "--bins",
            "-p",
            "nbd-server",
            "-p",
            "tools",
        ])
        .args([
            "--message-format",
            "json-render-diagnostics",
            "--manifest-path",
        ])
        .arg(workspace)
        .stderr(Stdio::inherit())
        .output()
        .map_err(|source| BuildError::Cargo { cargo, source })?;
    if !output.status.success() {
        return Err(BuildError::Failed);
    }
    let messages = String::from_utf8_lossy(&output.stdout);
    let executables: Vec<PathBuf> = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .filter_map(|message| Some(PathBuf::from(message.get("executable")?.as_str()?)))
        .collect();
    let find = |name: &'static str| {
        let found = executables
            .iter()
            .find(|path| path.file_name() == Some(name.as_ref()));
        found.cloned().ok_or(BuildError::NoProgram(name))
    };
    Ok(Programs {
        repld: find("repld")?,
        replctl: find("replctl")?,
    })
}

/// Returns the programs, building them on the first call. Panics if the build fails.
pub fn programs() -> &'static Programs {
    static PROGRAMS: OnceLock<Programs> = OnceLock::new();
    PROGRAMS.get_or_init(|| build_programs().unwrap_or_else(|error| panic!("{error}")))
}
