//! The place of a volume's metadata, and the calls of `drbdmeta` on it.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use repl_base::Failure;
use repl_base::system::drbd::drbdadm;
use repl_base::system::programs::{CHANGE, ended};
use repl_base::system::tree::cannot;

use super::Geometry;
use crate::Disk;
use crate::migration::Migration;

/// `drbdmeta` reads this much of a device to recognise its contents.
const HEAD_BYTES: u64 = 68 << 10;

/// The arguments with which `drbdmeta` finds the metadata.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    minor: String,
    pub(super) device: PathBuf,
    index: String,
    /// The geometry that `drbdadm create-md` would choose on this host.
    pub(super) default: Geometry,
}

impl Place {
    pub(crate) fn of(migration: &Migration<'_>, disk: &Disk) -> Result<Self, Failure> {
        // The dry run prints the format and the place that this host's DRBD uses.
        let volume = format!("{}/{}", migration.name(), disk.number);
        let line = drbdadm(&["--dry-run", "create-md"], &volume)?;
        Self::parse(&line).ok_or_else(|| {
            failed!(
                "this version of DRBD is not supported: it would create its metadata with `{}`",
                line.trim()
            )
        })
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let words = Vec::from_iter(text.lines().next()?.split_whitespace());
        let (minor, device, index, peers) = match words[..] {
            [_, minor, "v08", device, index, "create-md"] => (minor, device, index, None),
            [_, minor, "v09", device, index, "create-md", peers] => {
                (minor, device, index, Some(peers.parse().ok()?))
            }
            _ => return None,
        };
        Some(Self {
            minor: minor.to_owned(),
            device: device.into(),
            index: index.to_owned(),
            default: Geometry::with_peers(peers),
        })
    }

    /// Whether this host has DRBD 9, and not 8.4.
    pub(crate) fn is_nine(&self) -> bool {
        self.default.peers.is_some()
    }

    pub(super) fn is_internal(&self) -> bool {
        self.index.ends_with("internal")
    }

    /// Runs `drbdmeta`, and returns its output.
    pub(super) fn run(&self, words: &[impl AsRef<str>]) -> Result<String, Failure> {
        let words = Vec::from_iter(words.iter().map(AsRef::as_ref));
        let mut command = Command::new("drbdmeta");
        command.arg("--force");
        // Otherwise it refuses LVM that it cannot measure. `Newest::check` has measured the room.
        command.args(self.is_internal().then_some("--ignore-sanity-checks"));
        command.args([
            self.minor.as_str(),
            if self.is_nine() { "v09" } else { "v08" },
        ]);
        command.arg(&self.device).arg(&self.index).args(&words);
        let output = ended(&mut command, CHANGE)?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(failed!(
                "`drbdmeta {}` failed: {}",
                words[0],
                reason(&output)
            )),
        }
    }

    /// Returns the text of `dump-md`, or `None` if there is no metadata. DRBD may be running.
    pub(super) fn dump(&self) -> Result<Option<String>, Failure> {
        match self.run(&["dump-md"]) {
            Err(why) if why.line().contains(super::NO_METADATA) => Ok(None),
            dump => dump.map(Some),
        }
    }

    /// Returns the same place in a sparse file in `dir`. The file has the size and the first bytes
    /// of the device, so `drbdmeta` judges it as it would judge the device.
    pub(super) fn in_model(&self, dir: &Path) -> Result<(Self, File), Failure> {
        let mut device = File::open(&self.device).map_err(cannot("read", &self.device))?;
        let mut make = || -> io::Result<_> {
            let mut model = tempfile::tempfile_in(dir)?;
            io::copy(&mut Read::by_ref(&mut device).take(HEAD_BYTES), &mut model)?;
            model.set_len(device.seek(SeekFrom::End(0))?)?;
            model.sync_all()?;
            // The file has no name, so an interrupted run leaves nothing behind.
            let path =
                std::fs::canonicalize("/proc/self")?.join(format!("fd/{}", model.as_raw_fd()));
            Ok((path, model))
        };
        let (device, model) = make().map_err(cannot("write a temporary file in", dir))?;
        let place = Self {
            minor: "-".to_owned(),
            device,
            ..self.clone()
        };
        Ok((place, model))
    }
}

/// Returns the message of `drbdmeta` as one line. It prints its refusals on stdout.
fn reason(output: &Output) -> String {
    let text = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let lines = text.iter().flat_map(|text| text.lines());
    let is_noise = |line: &&str| line.contains("_offset ") || line.contains("forced via --force");
    let words = Vec::from_iter(
        lines
            .filter(|line| !is_noise(line))
            .flat_map(str::split_whitespace),
    );
    match words.is_empty() {
        true => output.status.to_string(),
        false => words.join(" ").trim_end_matches('.').to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn a_refusal_on_stdout_is_shown() {
        let output = Output {
            status: ExitStatusExt::from_raw(40 << 8),
            stdout: b"md_offset 536866816\n\nFound ext3 filesystem\n\nDevice size would be \
                      truncated, which\nwould corrupt data\nOperation refused.\n\n"
                .into(),
            stderr: b"reinitializing\n".into(),
        };
        assert_eq!(
            reason(&output),
            "Found ext3 filesystem Device size would be truncated, which would corrupt data \
             Operation refused. reinitializing"
        );
    }

    #[test]
    fn the_dry_run_names_the_format_and_the_place() {
        let read = |line| Place::parse(line).map(|p| (p.default.peers, p.is_internal()));
        assert_eq!(
            read("drbdmeta 0 v08 /dev/a internal create-md"),
            Some((None, true))
        );
        assert_eq!(
            read("drbdmeta 0 v09 /dev/a flex-external create-md 4 \n"),
            Some((Some(4), false))
        );
        assert_eq!(read("drbdmeta 0 v10 /dev/a internal create-md 4"), None);
    }
}
