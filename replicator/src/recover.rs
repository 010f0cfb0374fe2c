//! Recovery: rebuilds a node's state from its disks at startup. The superblock is chosen by a
//! quorum of its copies. The journal is validated by its label and its checksum chain.

pub use crate::io::disk::BlockRead;

use crate::config::ReplicaConfig;
use crate::io::disk::DiskError;
use crate::journal::scan::{Scanned, scan};
use crate::meta::config::ConfigAt;
use crate::meta::label::{self, LabelError};
use crate::meta::superblock::{COPIES, Chosen, MetaError, Resync, Superblock, choose, copy_offset};
use crate::store::strange::Strange;
use crate::store::sums::{Found, Regions, SUMS_PAGES_MAX, SumTable, SummaryAt, Table, is_of_stop};
use crate::types::*;
use crate::wire::hello::FEATURE_LEVEL;

/// The state that was recovered from a node's disks.
#[derive(Debug)]
pub struct Recovered {
    /// The metadata.
    pub superblock: Superblock,
    /// The order in which to write the superblock's copies.
    pub copies: [usize; COPIES],
    /// Whether all copies of the superblock are intact and current. If not, they are rewritten at
    /// once.
    pub copies_whole: bool,
    /// The log.
    pub scanned: Scanned,
    /// The checksum table of the stores.
    pub sums: SumTable,
    /// The numbers of intact, doubtful and lost pages in `sums`.
    pub sums_found: Found,
    /// Whether pages of `sums` are older than they should be, because the disk lost writes or an
    /// old copy was restored.
    pub sums_forgotten: bool,
    /// Whether a checksum summary exists, or may reappear, that a later start would trust unless
    /// the superblock is rewritten.
    pub has_summary: bool,
    /// The checksum table of the staged data, if a resync is in progress.
    pub staged: Option<SumTable>,
    /// Whether part of the staged checksum table was lost. If so, `superblock` no longer refers to
    /// the staged data, but the superblock on disk still does.
    pub staged_forgotten: bool,
    /// The foreign stores, as detected by the driver (see [`crate::store::recognition`]).
    pub strange: Strange,
}

/// Why a node cannot start from its disks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoverError {
    /// The metadata is unusable.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The journal is not this node's.
    #[error(transparent)]
    Label(#[from] LabelError),
    /// The journal's label cannot be read.
    #[error("the journal cannot be read: {0}")]
    Journal(DiskError),
    /// The metadata belongs to another resource.
    #[error("the metadata belongs to resource `{found}`, but the config is for `{expected}`")]
    Resource {
        /// The resource named in the metadata.
        found: String,
        /// The resource named in the config.
        expected: String,
    },
    /// The metadata belongs to another node.
    #[error(
        "the metadata belongs to node `{found}`, but this is `{expected}`: was the disk moved?"
    )]
    Node {
        /// The node named in the metadata.
        found: String,
        /// The node named in the config.
        expected: String,
    },
    /// The metadata and the config disagree on whether this is a data node or a witness.
    #[error(
        "this node was created as a {found}, but the config makes it a {expected}: restore the \
         config"
    )]
    Kind {
        /// The kind that the node was created as.
        found: &'static str,
        /// The kind that the config specifies.
        expected: &'static str,
    },
    /// The resource uses a feature level that this version does not support.
    #[error(
        "the resource has feature level {found}, but this version supports {FEATURE_LEVEL}: \
         install the version that the other nodes run"
    )]
    TooOld {
        /// The resource's feature level.
        found: u16,
    },
    /// The staged data of a resync is damaged, and its merge into the stores has already begun.
    #[error("the staged resync data is damaged, and was only partly applied to the stores")]
    Staged,
}

/// Reads only the superblock.
///
/// # Errors
/// If the metadata is unusable.
pub fn read_superblock(meta: &mut impl BlockRead) -> Result<Chosen, MetaError> {
    let mut copies = [[0; BLOCK_BYTES]; COPIES];
    let mut last = None;
    for (index, copy) in copies.iter_mut().enumerate() {
        if let Err(error) = meta.read(copy_offset(index), copy) {
            copy.fill(0xff);
            last = Some(error);
        }
    }
    choose(&copies).map_err(|error| match (error, last) {
        (MetaError::Damaged { intact: 0 }, Some(disk)) => MetaError::Read(disk),
        (other, _) => other,
    })
}

/// Reads the superblock and checks that it is this node's.
///
/// # Errors
/// If it cannot be used, or has another resource, node name or role than `config`.
pub fn identified(
    meta: &mut impl BlockRead,
    config: &ReplicaConfig,
) -> Result<Chosen, RecoverError> {
    let chosen = read_superblock(meta)?;
    let superblock = &chosen.superblock;
    let me = config.nodes[usize::from(config.me.0)];
    if superblock.resource != config.resource {
        return Err(RecoverError::Resource {
            found: superblock.resource.to_string(),
            expected: config.resource.to_string(),
        });
    }
    if superblock.node != me {
        return Err(RecoverError::Node {
            found: superblock.node.to_string(),
            expected: me.to_string(),
        });
    }
    let kind = |witness| if witness { "witness" } else { "data node" };
    let (found, expected) = (superblock.journal_bytes == 0, config.is_witness(config.me));
    if found != expected {
        return Err(RecoverError::Kind {
            found: kind(found),
            expected: kind(expected),
        });
    }
    Ok(chosen)
}

/// Checks that this version supports the resource's feature level.
fn check_level(config: Option<&ConfigAt>) -> Result<(), RecoverError> {
    let found = config.map_or(0, |c| c.config.level);
    if found > FEATURE_LEVEL {
        return Err(RecoverError::TooOld { found });
    }
    Ok(())
}

/// A summary of the checksum table that this node saved for its next start.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The bytes that [`Replica::sums_summary`](crate::replica::Replica::sums_summary) or
    /// [`Replica::summarize`](crate::replica::Replica::summarize) returned.
    pub bytes: Vec<u8>,
    /// Whether the checksum file is unchanged since the summary, as far as the driver can detect.
    pub is_newest: bool,
}

/// Recovers a data node from its disks.
///
/// Everything that is read is assumed to be durable, so the driver must flush each file first: the
/// writes of a killed process may still be only in a device's cache.
///
/// # Errors
/// If the disks do not belong to this node, or cannot be read at all. Damage that a peer can repair
/// is not an error: the node starts, and does not count until it is repaired.
pub fn recover(
    meta: &mut impl BlockRead,
    journal: &mut impl BlockRead,
    sums: &mut impl BlockRead,
    config: &ReplicaConfig,
) -> Result<Recovered, RecoverError> {
    recover_with(None, meta, journal, sums, config)
}

/// Like [`recover`], but uses the first valid one of `summaries` to avoid reading the entire
/// checksum table.
///
/// # Errors
/// As [`recover`].
pub fn recover_with(
    summaries: impl IntoIterator<Item = Summary>,
    meta: &mut impl BlockRead,
    journal: &mut impl BlockRead,
    sums: &mut impl BlockRead,
    config: &ReplicaConfig,
) -> Result<Recovered, RecoverError> {
    let Chosen {
        mut superblock,
        order,
        whole,
    } = identified(meta, config)?;
    let mut block = [0; BLOCK_BYTES];
    journal.read(0, &mut block).map_err(RecoverError::Journal)?;
    label::check(&superblock, &block)?;
    let scanned = scan(&superblock, journal);
    check_level(scanned.parts.configs.last())?;
    let volumes = || superblock.volumes.sizes();
    let empty_table = || {
        let mut empty_table = SumTable::new(Table::Staged, volumes());
        empty_table.keep_at_most(SUMS_PAGES_MAX);
        empty_table
    };
    let applied = superblock.applied.id.seq;
    // A summary that is unavailable now may reappear at the next start.
    let mut summaries = summaries.into_iter().peekable();
    let has_summary = summaries.peek().is_some() || superblock.summary.is_some();
    let summarized = summaries.find_map(|summary| {
        let of_stop = (summary.is_newest && is_of_stop(&summary.bytes)).then_some(SummaryAt {
            superblock: superblock.version,
            written: Regions::NONE,
        });
        let mut candidates = of_stop.into_iter().chain(superblock.summary);
        candidates.find_map(|at| {
            let bytes = &summary.bytes;
            let (mut table, found) =
                SumTable::from_summary(bytes, &at, volumes(), sums, SUMS_PAGES_MAX, applied)?;
            // A lower count means that the disk lost writes, or that a version without summaries
            // wrote the table.
            let is_complete = table.count_written(applied) >= superblock.sums_written;
            is_complete.then_some((at, table, found))
        })
    });
    superblock.summary = summarized.as_ref().map(|(at, ..)| *at);
    let (mut table, sums_found, sums_forgotten) = match summarized {
        Some((_, table, found)) => (table, found, false),
        None => {
            let (mut table, found) =
                SumTable::load_at_most(SUMS_PAGES_MAX, Table::Stores, volumes(), sums, applied);
            let forgotten = table.count_written(applied) < superblock.sums_written;
            (table, found, forgotten)
        }
    };
    if sums_forgotten {
        table.doubt(applied);
    }
    // Until its resync ends, a replaced store's checksums describe the former store.
    table.forget_volumes(superblock.replaced);
    table.outnumber(superblock.sums_written);
    if sums_forgotten {
        // Set a count that is out of reach until every page has been rewritten as in doubt, so that
        // a restart detects the loss again. The next apply records the true count.
        superblock.sums_written = table.written() + u64::from(table.pages()) + 1;
    }
    let mut staged_forgotten = false;
    let staged = match superblock.resync {
        None => None,
        // This resync has received nothing yet. Any staged pages are left over from an earlier one.
        Some(resync) if resync.in_place && resync.staged == RecordId::NONE => Some(empty_table()),
        Some(resync) => {
            // Lost staged data must be transferred again, which is impossible once the merge has
            // begun.
            let sizes = || resync.sizes.into_iter();
            let (mut staged, found) =
                SumTable::load_at_most(SUMS_PAGES_MAX, resync.table(), sizes(), sums, Seq(0));
            let forgotten = staged.written() < resync.written;
            staged.outnumber(resync.written);
            if resync.merging && (found.lost > 0 || forgotten) {
                return Err(RecoverError::Staged);
            }
            staged_forgotten = forgotten;
            if !forgotten {
                Some(staged)
            } else if resync.in_place {
                Some(empty_table())
            } else {
                None
            }
        }
    };
    if staged_forgotten {
        // Otherwise the next start could trust pages that are older than the lost ones.
        let in_place = superblock.resync.is_some_and(|r| r.in_place);
        superblock.resync = in_place.then_some(Resync::INCONSISTENT);
    }
    Ok(Recovered {
        sums: table,
        sums_found,
        sums_forgotten,
        has_summary,
        staged,
        staged_forgotten,
        strange: Strange::default(),
        superblock,
        copies: order,
        copies_whole: whole,
        scanned,
    })
}

/// Recovers a witness, which has only a metadata file.
///
/// # Errors
/// If the metadata does not belong to this node, or cannot be read.
pub fn recover_witness(
    meta: &mut impl BlockRead,
    config: &ReplicaConfig,
) -> Result<Recovered, RecoverError> {
    let Chosen {
        superblock,
        order,
        whole,
    } = identified(meta, config)?;
    check_level(superblock.config.as_ref())?;
    Ok(Recovered {
        scanned: Scanned::no_log(&superblock),
        sums: SumTable::new(Table::Stores, std::iter::empty()),
        sums_found: Found::default(),
        sums_forgotten: false,
        has_summary: false,
        staged: None,
        staged_forgotten: false,
        strange: Strange::default(),
        superblock,
        copies: order,
        copies_whole: whole,
    })
}

#[cfg(test)]
mod tests;
