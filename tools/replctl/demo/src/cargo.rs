//! Starts Cargo from a program that Cargo has started.

use std::process::Command;

/// Returns Cargo without the variables that describe the running package. The build script of `ring`
/// watches those, so that everything above it would be built again after any other Cargo command.
pub(crate) fn command() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]
            .iter()
            .any(|start| text.starts_with(start))
        {
            cargo.env_remove(&name);
        }
    }
    cargo
}
