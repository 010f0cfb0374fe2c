//! The journal's label, and the initial disk contents of a new node.
//!
//! The label is the first block of the journal. It lets recovery reject the journal of another node
//! or incarnation before any batch is read.

pub use crate::journal::ring::LABEL_BLOCKS;
pub use crate::types::JOURNAL_BYTES_MIN;

use crate::checksum::{Seal, SealError};
use crate::journal::batch::JOURNAL_VERSION;
use crate::journal::log::Tail;
use crate::layout::Place;
use crate::meta::config::{ClusterConfig, ConfigAt, Name};
use crate::meta::superblock::{COPIES, META_BYTES, Resync, Superblock, VolumeRecord, copy_offset};
use crate::types::*;
use crate::wire::hello::LEVEL_MIN;

const SEAL: Seal = Seal {
    magic: 0x4e52_554f_4a50_5052, // "RPPJOURN"
    version: JOURNAL_VERSION,
    checksum_at: 40,
};
const LABEL_BYTES: usize = 44;
const INCARNATION_AT: usize = 16;
const JOURNAL_BYTES_AT: usize = 32;

/// Why the journal is not this node's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LabelError {
    /// The block is not a label.
    #[error(
        "the journal has no valid label: it is damaged, or is not a journal. Restore this node's \
         journal device"
    )]
    NoLabel,
    /// The label belongs to another node, or to an earlier incarnation.
    #[error(
        "the journal belongs to another node, or to an earlier incarnation of this node. Restore \
         this node's journal device"
    )]
    Foreign,
    /// The label has another format version.
    #[error(
        "the journal has format version {0}, but this program supports {JOURNAL_VERSION}: run \
         the version that created this node"
    )]
    Version(u16),
    /// The label and the metadata give different journal sizes.
    #[error("the journal's label and the metadata give different sizes")]
    Size,
}

/// Writes the label of a journal of `journal_bytes`, label included.
pub fn encode(incarnation: Incarnation, journal_bytes: u64, block: &mut [u8]) {
    block.fill(0);
    INCARNATION_AT.put(&incarnation, block);
    JOURNAL_BYTES_AT.put(&journal_bytes, block);
    SEAL.write(&mut block[..LABEL_BYTES]);
}

/// Returns whether a block is a journal label, of any node and any format version.
#[must_use]
pub fn is_label(block: &[u8]) -> bool {
    let sealed = block.get(..LABEL_BYTES).map(|label| SEAL.check(label));
    matches!(sealed, Some(Ok(()) | Err(SealError::Version(_))))
}

/// Checks that a block is the label of the journal that `superblock` belongs to.
///
/// # Errors
/// If the block is no valid label, or does not match the superblock.
pub fn check(superblock: &Superblock, block: &[u8]) -> Result<(), LabelError> {
    let label = block.get(..LABEL_BYTES).ok_or(LabelError::NoLabel)?;
    SEAL.check(label).map_err(|error| match error {
        SealError::Version(version) => LabelError::Version(version),
        SealError::Magic | SealError::Checksum => LabelError::NoLabel,
    })?;
    let labelled = match superblock.labelled {
        Incarnation(0) => superblock.incarnation,
        labelled => labelled,
    };
    if INCARNATION_AT.get(label) != Some(labelled) {
        return Err(LabelError::Foreign);
    }
    if JOURNAL_BYTES_AT.get(label) != Some(superblock.journal_bytes) {
        return Err(LabelError::Size);
    }
    Ok(())
}

/// The parameters for creating a node.
#[derive(Clone, Debug)]
pub struct FormatParams {
    /// The resource's name.
    pub resource: Name,
    /// The node's name.
    pub node: Name,
    /// The node's incarnation, chosen at random.
    pub incarnation: Incarnation,
    /// The journal's size in bytes, including the label. A multiple of 4 KiB, and at least
    /// [`JOURNAL_BYTES_MIN`]. A witness has no journal: see [`format_witness`].
    pub journal_bytes: u64,
    /// The volumes, in the config's order, at most 16.
    pub volumes: Vec<VolumeRecord>,
    /// Whether the stores already hold data that seeds the first resync. The data is not an image
    /// of the resource. The checksum table describes it.
    pub seed: bool,
}

/// Returns the contents of a new node's metadata file, and the first block of its journal. The rest
/// of the journal must be zeroes.
///
/// # Panics
/// If there are more than 16 volumes, or the journal's size is not allowed.
#[must_use]
pub fn format_node(params: &FormatParams) -> (Vec<u8>, Vec<u8>) {
    assert!(params.journal_bytes >= JOURNAL_BYTES_MIN);
    assert!(params.journal_bytes.is_multiple_of(BLOCK_BYTES_U64));
    let mut label = vec![0; BLOCK_BYTES];
    encode(params.incarnation, params.journal_bytes, &mut label);
    (encode_copies(&new_superblock(params)), label)
}

/// The notional record that stands for an initial image. It counts as applied, and the log
/// continues after it, but no journal holds it.
pub const IMAGE: RecordId = RecordId {
    epoch: Epoch(1),
    seq: Seq(1),
};

/// Like [`format_node`], for a node whose stores hold the initial image of a resource (protocol
/// D5).
///
/// The node starts as the only member, with the random `uuid` and `history`. Its checksum table
/// must list all of the image's data as changed by record [`IMAGE`].
///
/// # Panics
/// As [`format_node`].
#[must_use]
pub fn format_image(
    params: &FormatParams,
    uuid: ResourceUuid,
    history: HistoryId,
) -> (Vec<u8>, Vec<u8>) {
    let (_, label) = format_node(params);
    let fresh = new_superblock(params);
    let alone = ClusterConfig {
        level: LEVEL_MIN,
        ..fresh.alone_after(None)
    };
    let superblock = Superblock {
        uuid,
        history,
        promised: IMAGE.epoch,
        promised_to: params.node,
        applied: Tail {
            id: IMAGE,
            position: 1,
            blocks: 1,
            checksum: 0,
        },
        committed: IMAGE.seq,
        acked: IMAGE,
        config: Some(ConfigAt {
            at: IMAGE,
            config: alone,
        }),
        epochs: [IMAGE].into_iter().collect(),
        ..fresh
    };
    (encode_copies(&superblock), label)
}

/// Returns the contents of a new witness's metadata file, which is its only file.
#[must_use]
pub fn format_witness(resource: Name, node: Name, incarnation: Incarnation) -> Vec<u8> {
    encode_copies(&new_superblock(&FormatParams {
        resource,
        node,
        incarnation,
        journal_bytes: 0,
        volumes: Vec::new(),
        seed: false,
    }))
}

fn new_superblock(params: &FormatParams) -> Superblock {
    Superblock {
        version: 1,
        resource: params.resource,
        node: params.node,
        incarnation: params.incarnation,
        journal_bytes: params.journal_bytes,
        volumes: params.volumes.iter().copied().collect(),
        resync: params.seed.then_some(Resync::INCONSISTENT),
        ..Superblock::default()
    }
}

/// Returns a metadata file that holds all copies of `superblock`.
fn encode_copies(superblock: &Superblock) -> Vec<u8> {
    let mut meta = vec![0; usize::try_from(META_BYTES).expect("256 KiB")];
    for copy in 0..COPIES {
        let at = usize::try_from(copy_offset(copy)).expect("below 256 KiB");
        superblock.encode(copy, &mut meta[at..at + BLOCK_BYTES]);
    }
    meta
}

#[cfg(test)]
mod tests;
