//! What a node's disks say when it starts, put together: the superblock by quorum, the journal by its label and chain.

pub use crate::io::disk::BlockRead;

use crate::config::ReplicaConfig;
use crate::io::disk::DiskError;
use crate::journal::scan::{Scanned, scan};
use crate::meta::config::ConfigAt;
use crate::meta::label::{self, LabelError};
use crate::meta::superblock::{COPIES, Chosen, MetaError, Resync, Superblock, choose, copy_offset};
use crate::store::recognition::Strange;
use crate::store::sums::{Found, Regions, SUMS_PAGES_MAX, SumTable, SummaryAt, Table, is_of_stop};
use crate::types::*;
use crate::wire::hello::FEATURE_LEVEL;

/// What was found on this node's disks.
#[derive(Debug)]
pub struct Recovered {
    /// The metadata.
    pub superblock: Superblock,
    /// In which order its copies are to be written.
    pub copies: [usize; COPIES],
    /// Whether all copies of the superblock are there; if not, they are written anew at once.
    pub copies_whole: bool,
    /// The log.
    pub scanned: Scanned,
    /// What is known of the blocks of the stores.
    pub sums: SumTable,
    /// In what state that was found.
    pub sums_found: Found,
    /// Pages of it are older than they should be: the disk lost writes, or something was put back.
    pub sums_forgotten: bool,
    /// There is a summary of it, or may be one day, that a start would go by if the superblock stayed as it is.
    pub has_summary: bool,
    /// What a resync has staged, if one is under way.
    pub staged: Option<SumTable>,
    /// Some of what one had staged is not known any more: `superblock` speaks of none of that, and the disk still does.
    pub staged_forgotten: bool,
    /// Stores that are not this node's, as the driver has found (see [`crate::store::recognition`]).
    pub strange: Strange,
}

/// Why a node can not start from its disks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoverError {
    /// The metadata can not be used.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The journal is not this node's.
    #[error(transparent)]
    Label(#[from] LabelError),
    /// The journal's label can not be read.
    #[error("the journal cannot be read: {0}")]
    Journal(DiskError),
    /// The metadata is another resource's.
    #[error("the metadata belongs to resource `{found}`, but the config is for `{expected}`")]
    Resource {
        /// In the metadata.
        found: String,
        /// In the config.
        expected: String,
    },
    /// The metadata is another node's.
    #[error(
        "the metadata belongs to node `{found}`, but this is `{expected}`: was the disk moved?"
    )]
    Node {
        /// In the metadata.
        found: String,
        /// In the config.
        expected: String,
    },
    /// Data node or witness: the config says the other.
    #[error(
        "this node was created as a {found}, but the config makes it a {expected}: restore the \
         config. Changing the role with `replctl create --wipe` destroys this node's copy: first \
         make sure that the other nodes have the data"
    )]
    Kind {
        /// As it was created.
        found: &'static str,
        /// In the config.
        expected: &'static str,
    },
    /// The resource uses what this version does not know.
    #[error(
        "the resource has feature level {found}, but this version supports {FEATURE_LEVEL}: \
         install the version that the other nodes run"
    )]
    TooOld {
        /// The resource's.
        found: u16,
    },
    /// What a resync brought is damaged, and it is the image already.
    #[error(
        "the staged resync data is damaged, and was only partly applied to the stores. If the \
         other nodes have the data (replctl status --all), `replctl create --wipe --seed` \
         discards this node's journal and keeps its stores"
    )]
    Staged,
}

/// Reads the superblock alone.
///
/// # Errors
/// If it can not be used.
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

/// Checks that this version knows what the resource uses.
fn check_level(config: Option<&ConfigAt>) -> Result<(), RecoverError> {
    let found = config.map_or(0, |c| c.config.level);
    if found > FEATURE_LEVEL {
        return Err(RecoverError::TooOld { found });
    }
    Ok(())
}

/// What this node has left of its checksums for the next start.
#[derive(Clone, Copy, Debug)]
pub struct Summary<'a> {
    /// As [`Replica::sums_summary`](crate::replica::Replica::sums_summary) or
    /// [`Replica::summarize`](crate::replica::Replica::summarize) gave it.
    pub bytes: &'a [u8],
    /// Nothing was written to the checksums since, as far as the driver can see.
    pub is_newest: bool,
}

/// Reads the disks of a data node. What is read is taken for durable, so the driver has to flush each file before: what a process
/// wrote that was killed may be in a device's cache only.
///
/// # Errors
/// If they can not be this node's, or can not be read at all. Damage that a peer can mend is no error: the node starts,
/// and does not count until it is mended.
pub fn recover(
    meta: &mut impl BlockRead,
    journal: &mut impl BlockRead,
    sums: &mut impl BlockRead,
    config: &ReplicaConfig,
) -> Result<Recovered, RecoverError> {
    recover_with(None, meta, journal, sums, config)
}

/// The same with what this node has left of its checksums: they are not all read then.
///
/// # Errors
/// As [`recover`].
pub fn recover_with(
    summary: Option<Summary<'_>>,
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
    let summarized = summary.and_then(|summary| {
        let of_stop = (summary.is_newest && is_of_stop(summary.bytes)).then_some(SummaryAt {
            superblock: superblock.version,
            written: Regions::NONE,
        });
        let mut candidates = of_stop.into_iter().chain(superblock.summary);
        candidates.find_map(|at| {
            let bytes = summary.bytes;
            let (mut table, found) =
                SumTable::from_summary(bytes, &at, volumes(), sums, SUMS_PAGES_MAX, applied)?;
            // Else the disk lost some, or somebody wrote who knows of no summaries.
            let is_complete = table.count_written(applied) >= superblock.sums_written;
            is_complete.then_some((at, table, found))
        })
    });
    // One that can not be had now may be there again at the next start.
    let has_summary = summary.is_some() || superblock.summary.is_some();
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
    // What is recorded of a store that was replaced is of the former one, until a resync has ended.
    table.forget_volumes(superblock.replaced);
    table.outnumber(superblock.sums_written);
    if sums_forgotten {
        // A start finds less than this until every page was written anew with its doubts, and the next apply says how much there is.
        superblock.sums_written = table.written() + u64::from(table.pages()) + 1;
    }
    let mut staged_forgotten = false;
    let staged = match superblock.resync {
        None => None,
        // Nothing has come yet, whatever an earlier one left.
        Some(resync) if resync.in_place && resync.staged == RecordId::NONE => Some(empty_table()),
        Some(resync) => {
            // What is lost of this one has to come again; once it is the image it can not.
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
        // Pages that are older than what is missing would be believed at the next start.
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

/// Reads the disk of a witness: its metadata is all that it has.
///
/// # Errors
/// If it can not be this node's, or can not be read.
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
