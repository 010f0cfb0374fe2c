//! Shows what the lost blocks of a verification held, and overwrites them with zeroes.

use std::collections::BTreeSet;
use std::ops::Range;

use repl_base::nodes::send::send;
use repl_base::ui::output::counted;
use repl_base::{Failure, text};
use repl_cluster::admin::protocol::Request;
use repl_cluster::admin::{LostBlocks, Status};
use repl_cluster::config::Node;
use repl_volume::block_use::{self, BlockUse};

/// How long the zeroing of one block may take. It includes a search for a copy.
const TIMEOUT_MS: u64 = 60_000;

/// Consecutive lost blocks with the same contents.
#[derive(Debug)]
pub(super) struct Loss {
    volume: String,
    blocks: Range<u64>,
    /// The error says why the contents are unknown.
    contents: Result<BlockUse, String>,
    /// Whether a client is connected to the volume.
    is_in_use: bool,
}

/// Looks up the lost blocks in the file systems on this host.
pub(super) fn examine(node: &Node, status: &Status, lost: &[LostBlocks]) -> Vec<Loss> {
    let mut losses: Vec<Loss> = Vec::new();
    for volume in BTreeSet::from_iter(lost.iter().map(|run| &run.volume)) {
        let runs = lost.iter().filter(|run| run.volume == *volume);
        let blocks = BTreeSet::from_iter(runs.flat_map(|run| run.block..run.block + run.blocks));
        let uses = block_use::of_volume(node, volume, blocks.iter().copied());
        let mut volumes = status.volumes.iter();
        let is_in_use = !volumes.any(|v| v.name == *volume && v.nbd_clients == Some(0));
        for block in blocks {
            let contents = uses.as_ref().map(|uses| uses[&block].clone());
            let contents = contents.map_err(String::clone);
            match losses.last_mut() {
                Some(last)
                    if (&last.volume, last.blocks.end, &last.contents)
                        == (volume, block, &contents) =>
                {
                    last.blocks.end += 1;
                }
                _ => losses.push(Loss {
                    volume: volume.clone(),
                    blocks: block..block + 1,
                    contents,
                    is_in_use,
                }),
            }
        }
    }
    losses
}

impl Loss {
    /// Whether zeroes can harm nothing else. A mounted file system may take them for valid
    /// metadata, such as a bitmap of free space, and then overwrite other files.
    fn may_be_zeroed(&self) -> bool {
        !self.is_in_use || matches!(self.contents, Ok(BlockUse::Free | BlockUse::Files(_)))
    }

    fn line(&self) -> String {
        let blocks = match (self.blocks.start, self.blocks.end - 1) {
            (first, last) if first == last => format!("block {first}"),
            (first, last) => format!("blocks {first} to {last}"),
        };
        let contents = match &self.contents {
            Ok(BlockUse::Free) => "free space".to_owned(),
            Ok(BlockUse::Files(paths)) => {
                let names = Vec::from_iter(paths.iter().map(|path| path.to_string_lossy()));
                format!("the file {}", names.join(", also named "))
            }
            Ok(BlockUse::Directory(path)) => format!("the directory {}", path.display()),
            Ok(BlockUse::Metadata) => "metadata, a deleted file that is still open, or space that \
                                       the file system has set aside"
                .to_owned(),
            Err(why) => format!("contents unknown, because {why}"),
        };
        text::line(format!("{blocks} of volume {}: {contents}", self.volume))
    }
}

/// Lists the losses. `count` is the number of all lost blocks, of which these may be the first.
pub(super) fn format(losses: &[Loss], count: u64) -> String {
    let mut out = format!("no node has a good copy of {}:\n", counted(count, "block"));
    for loss in losses {
        out += &format!("  {}\n", loss.line());
    }
    if count > block_count(losses.iter()) {
        out += "  and more\n";
    }
    out
}

fn block_count<'a>(losses: impl Iterator<Item = &'a Loss>) -> u64 {
    losses.map(|loss| loss.blocks.end - loss.blocks.start).sum()
}

/// Returns what the operator has to do before the blocks can be zeroed without a further loss.
pub(super) fn next_step(losses: &[Loss]) -> String {
    let has_file = |loss: &Loss| matches!(loss.contents, Ok(BlockUse::Files(_)));
    let first = if losses.iter().any(|loss| loss.contents.is_err()) {
        "verify names the files on the host that has the volume mounted. To give up the blocks \
         whatever they hold, unmount and detach the volume, then "
    } else if !losses.iter().all(Loss::may_be_zeroed) {
        "unmount and detach the volume, because metadata is zeroed only while it is unused, then "
    } else {
        ""
    };
    let files = match losses.iter().any(has_file) {
        true => "restore or delete the named files, then ",
        false => "",
    };
    format!(
        "{files}{first}run replctl verify --zero-lost on the Primary; see replctl explain lost-blocks"
    )
}

/// Zeroes the blocks for which that is safe. `confirm` gets the consequences, unless there are none.
/// Returns the report, or `None` if there is no such block.
pub(super) fn zero(
    node: &Node,
    losses: &[Loss],
    confirm: &dyn Fn(&str) -> Result<(), Failure>,
) -> Result<Option<String>, Failure> {
    let chosen = Vec::from_iter(losses.iter().filter(|loss| loss.may_be_zeroed()));
    if chosen.is_empty() {
        return Ok(None);
    }
    let is_unknown =
        |loss: &&&Loss| !matches!(loss.contents, Ok(BlockUse::Free | BlockUse::Files(_)));
    let unchecked = BTreeSet::from_iter(chosen.iter().filter(is_unknown).map(|l| &*l.volume));
    if chosen.iter().any(|l| l.contents != Ok(BlockUse::Free)) {
        confirm("programs read zeroes from the listed blocks, where they now get an I/O error")?;
    }
    for loss in &chosen {
        for block in loss.blocks.clone() {
            let request = Request::ZeroLostBlock {
                volume: loss.volume.clone(),
                block,
                timeout_ms: TIMEOUT_MS,
            };
            send(node, &request)?;
        }
    }
    let count = counted(block_count(chosen.iter().copied()), "lost block");
    let mut report = format!("zeroed {count}; verifying again\n");
    for volume in unchecked {
        report += &format!(
            "check the file system of {volume} before you mount it; that check finds no zeroes in a \
             file, so restore the files that verify has named\n"
        );
    }
    Ok(Some(report))
}
