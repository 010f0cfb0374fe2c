//! Asks `blkid` what a device or file holds.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Output};

use repl_cluster::host::shell::quoted;

use super::programs::{self, CHANGE};
use super::tree::cannot;
use crate::Failure;

/// The exit code for contents without a known signature.
pub const NOTHING: i32 = 2;
/// The exit code for signatures that contradict each other.
const SEVERAL: i32 = 8;
/// The result of [`kind`] for such signatures.
pub const AMBIGUOUS: &str = "several signatures";
/// Covers the superblocks of the usual file systems.
const HEADER_BYTES: u64 = 128 << 10;

pub fn command(options: &[&str], path: &Path) -> Command {
    let mut blkid = Command::new("blkid");
    blkid.args(options).arg(path);
    blkid
}

/// Returns the first value that `blkid OPTIONS... -o value -s NAME` prints, as for `UUID`.
pub fn tag(options: &[&str], name: &str, path: &Path) -> Option<String> {
    let options = [options, &["-o", "value", "-s", name]].concat();
    let found = programs::output(&mut command(&options, path), CHANGE);
    found.ok()?.lines().next().map(str::to_owned)
}

/// Returns the name of the contents, such as `ext4` or `gpt`. `None` means that they are readable
/// and have no known signature. An error of `blkid` is no such answer.
pub fn kind(path: &Path) -> Result<Option<String>, Failure> {
    programs::require(&["blkid"])?;
    let options = ["-p", "-o", "value", "-s", "TYPE", "-s", "PTTYPE"];
    let output = programs::ended(&mut command(&options, path), CHANGE)?;
    let kind = kind_in(&output).map_err(|why| Failure::Failed(cannot_examine(path, &why)))?;
    if kind.is_none() {
        // `blkid` is silent about a read error.
        File::open(path)
            .and_then(|file| io::copy(&mut file.take(HEADER_BYTES), &mut io::sink()))
            .map_err(cannot("read", path))?;
    }
    Ok(kind)
}

/// Returns the message for a `blkid -p` on `path` that has failed. Unknown contents are no failure.
pub fn failure_in(output: &Output, path: &Path) -> Option<String> {
    kind_in(output).err().map(|why| cannot_examine(path, &why))
}

fn cannot_examine(path: &Path, why: &str) -> String {
    let path = quoted(&path.to_string_lossy());
    format!("blkid cannot examine {path} ({why}): try again once blkid -p {path} works")
}

fn kind_in(output: &Output) -> Result<Option<String>, String> {
    let [text, errors] = [&output.stdout, &output.stderr].map(|b| String::from_utf8_lossy(b));
    match (output.status.code(), errors.trim()) {
        (Some(0), _) => Ok(text.lines().next().map(str::to_owned)),
        (Some(NOTHING), "") => Ok(None),
        (Some(SEVERAL), _) => Ok(Some(AMBIGUOUS.to_owned())),
        (_, "") => Err(output.status.to_string()),
        (_, errors) => Err(errors.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_blkid_is_not_a_blank_device() {
        let kind = |line| kind_in(&Command::new("sh").args(["-c", line]).output().unwrap());
        assert_eq!(kind("echo ext4"), Ok(Some("ext4".into())));
        assert_eq!(kind("exit 2"), Ok(None));
        assert!(kind("exit 8").unwrap().is_some());
        for line in [
            "exit 4",
            "exit 127",
            "kill -KILL $$",
            "echo denied >&2; exit 2",
        ] {
            assert!(kind(line).is_err(), "{line}");
        }
    }
}
