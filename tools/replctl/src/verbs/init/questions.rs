//! Prompts for the arguments of `replctl init` that are missing.

use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_cluster::config::size;

use super::host::Host;
use super::{InitArgs, plan};

/// The longest answer. A terminal takes no longer line.
const LINE_BYTES_MAX: u64 = 4096;

/// The largest volume that is proposed.
const VOLUME_BYTES: u64 = 32 << 30;

/// The terminal on which `init` prompts.
pub(super) struct Questions<I, O> {
    pub(super) input: I,
    pub(super) output: O,
}

impl<I: BufRead, O: Write> Questions<I, O> {
    /// Prompts for the hosts and the volume, unless they are given.
    pub(super) fn ask(&mut self, args: &mut InitArgs, host: &Host) -> Result<(), Failure> {
        let node = |text: &str| plan::node(text).map(drop);
        if args.node.is_empty() {
            let here = |address: &str| format!("{}={address}", host.name);
            let what = format!("This host is {}. Its address for replication", host.name);
            let usual = host.addresses.first().map(ToString::to_string);
            let address =
                self.prompt_until_valid(&what, usual.as_deref(), |text| node(&here(text)))?;
            args.node.push(here(&address));
            args.node
                .push(self.prompt_until_valid("Second host, NAME=ADDRESS", None, node)?);
            let node_or_none = |text: &str| if text == "none" { Ok(()) } else { node(text) };
            let what = "Third host, NAME=ADDRESS or none";
            let third = self.prompt_until_valid(what, Some("none"), node_or_none)?;
            let given = |text: String| Some(text).filter(|text| text != "none");
            args.node.extend(given(third));
            if args.node.len() + args.witness.len() == 2 && args.repl_witness.is_none() {
                let what = "Witness for two hosts (repl-witness), NAME=ADDRESS or none";
                let witness_or_none = |text: &str| {
                    if text == "none" {
                        Ok(())
                    } else {
                        plan::witness(text).map(drop)
                    }
                };
                let witness = self.prompt_until_valid(what, Some("none"), witness_or_none)?;
                args.repl_witness = given(witness);
            }
        }
        if args.volume.is_empty() {
            let usual = PathBuf::from("/var/lib/replicator");
            let dir = args.data_dir.as_ref().unwrap_or(&usual);
            let usual = format!("data={}", size::format(usual_volume(dir)));
            let what = "Volume, NAME=SIZE or NAME=DEVICE";
            let volume =
                self.prompt_until_valid(what, Some(&usual), |text| plan::volume(text).map(drop))?;
            args.volume.push(volume);
        }
        Ok(())
    }

    /// Prompts until `validate` accepts the answer. An empty line selects `usual`.
    fn prompt_until_valid(
        &mut self,
        what: &str,
        usual: Option<&str>,
        validate: impl Fn(&str) -> Result<(), Failure>,
    ) -> Result<String, Failure> {
        let failed = |error| failed!("cannot prompt: {error}");
        loop {
            let hint = usual.map_or_else(String::new, |usual| format!(" [{usual}]"));
            write!(self.output, "{what}{hint}: ")
                .and_then(|()| self.output.flush())
                .map_err(failed)?;
            let mut line = String::new();
            let mut input = std::io::Read::take(&mut self.input, LINE_BYTES_MAX);
            if input.read_line(&mut line).map_err(failed)? == 0 {
                bail!("no answer was given; nothing was written");
            }
            let answer = match (line.trim(), usual) {
                ("", Some(usual)) => usual,
                ("", None) => continue,
                (answer, _) => answer,
            };
            match validate(answer) {
                Ok(()) => return Ok(answer.to_owned()),
                Err(why) => writeln!(self.output, "  {why}").map_err(failed)?,
            }
        }
    }
}

/// Returns the volume size to propose: a power of two, from 1 GiB, that leaves room for a full
/// resync.
fn usual_volume(dir: &Path) -> u64 {
    volume_within(repl_check::free_bytes(dir).unwrap_or(u64::MAX))
}

fn volume_within(free_bytes: u64) -> u64 {
    let room = free_bytes / 5 * 2;
    let sizes = std::iter::successors(Some(VOLUME_BYTES), |bytes| Some(bytes / 2));
    sizes
        .take_while(|bytes| *bytes >= 1 << 30)
        .find(|bytes| *bytes <= room)
        .unwrap_or(1 << 30)
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn the_proposed_volume_takes_at_most_two_fifths_of_the_free_space() {
        let free = [
            0,
            (5 << 30) - 1,
            5 << 30,
            (80 << 30) - 1,
            80 << 30,
            u64::MAX,
        ];
        assert_eq!(
            free.map(|bytes| volume_within(bytes) >> 30),
            [1, 1, 2, 16, 32, 32]
        );
    }
}
