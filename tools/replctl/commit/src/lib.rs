//! Embeds the git commit in a program.
//!
//! A build script would rebuild its whole package after each commit. This macro rebuilds only the
//! crate that calls it, so call it only in a program's `main`.

use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");

/// Returns the output of git. A repository that merely surrounds the workspace is ignored.
fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.current_dir(WORKSPACE).arg("--git-dir=.git");
    let output = command.args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

/// Expands to an `Option<&'static str>`: `REPLICATOR_COMMIT`, or else the hash of the checkout.
///
/// # Panics
/// If the expansion is not valid Rust, which would be a bug.
#[proc_macro]
pub fn hash(_: TokenStream) -> TokenStream {
    let branch = git(&["symbolic-ref", "HEAD"]);
    // Cargo watches included files. Unused constants do not reach the program.
    let watched: String = ["HEAD", "logs/HEAD"]
        .into_iter()
        .chain(branch.as_deref())
        .filter_map(|name| git(&["rev-parse", "--git-path", name]))
        .map(|path| Path::new(WORKSPACE).join(path))
        .filter(|path| path.is_file())
        .filter_map(|path| {
            Some(format!(
                "const _: &[u8] = include_bytes!({:?});",
                path.to_str()?
            ))
        })
        .collect();
    let hash = git(&["rev-parse", "--short=8", "HEAD"]);
    let code = format!("{{ {watched} option_env!(\"REPLICATOR_COMMIT\").or({hash:?}) }}");
    code.parse().expect("the expansion is valid Rust")
}
