//! Replays one node's trace. It tracks the node's disks, its durable state and its reports to
//! peers.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use data_path::reactor::record::io_trace::Part;
use replicator::journal::batch::{self, Header};
use replicator::journal::log::Entry;
use replicator::meta::superblock::{COPIES, COPIES_QUORUM, COPY_STRIDE_BYTES, Superblock};
use replicator::types::*;

use crate::cluster::JOURNAL_BYTES;
use crate::media::Media;
use crate::trace::{Op, OpId, Step, Work};

/// The number of blocks in the journal's ring.
pub(crate) const RING_BLOCKS: u64 = JOURNAL_BYTES / BLOCK_BYTES_U64 - 1;

/// Identifies a batch by its last record and its checksum. The checksum alone would not do: among
/// the batches of a run, two have the same one about once in some thousand runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct BatchName(pub(crate) RecordId, pub(crate) u32);

impl BatchName {
    pub(crate) fn of(header: &Header) -> Self {
        Self(header.last_id(), header.checksum)
    }

    pub(crate) fn before(header: &Header) -> Self {
        Self(header.prev_id(), header.prev_checksum)
    }

    pub(crate) fn of_entry<B>(entry: &Entry<B>) -> Self {
        Self(entry.id(), entry.checksum)
    }
}

/// A batch of the log and its position in the ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Link {
    pub(crate) header: Header,
    pub(crate) position: u64,
}

impl Link {
    pub(crate) fn end(&self) -> u64 {
        self.position + u64::from(self.header.blocks())
    }
}

/// The state of a node at one point in its trace.
#[derive(Clone)]
pub(crate) struct Walk {
    pub(crate) media: Media,
    /// The journal's contents from completed durable writes, without injected faults. A range with
    /// a write in flight is zeroed.
    journal: Arc<Vec<u8>>,
    open: HashMap<OpId, Arc<Op>>,
    /// Completed writes to the journal or the metadata that need a flush, as on overlayfs. Each has
    /// the flushes that began after it.
    unflushed: Vec<(Arc<Op>, Vec<OpId>)>,
    /// The durable batches, in log order.
    pub(crate) chain: Vec<Link>,
    places: HashMap<BatchName, usize>,
    /// The header and ring block of every submitted batch.
    pub(crate) submitted: HashMap<BatchName, (Header, u64)>,
    /// Every submitted superblock, by version.
    pub(crate) versions: BTreeMap<u64, Superblock>,
    copies: [u64; COPIES],
    /// The version of the newest durable superblock.
    pub(crate) version: u64,
    /// The highest promised epoch that the node has reported to a peer.
    pub(crate) promised: Epoch,
    /// The durable write that an injected fault loses.
    lost: Option<OpId>,
}

impl Walk {
    /// Returns the state of a new node.
    pub(crate) fn created(node: usize) -> Self {
        let media = Media::created(node);
        let block = &media.bytes(Part::Meta)[..BLOCK_BYTES];
        let superblock = Superblock::decode(0, block).expect("of this version");
        let superblock = superblock.expect("it was just created");
        Self {
            journal: Arc::new(media.bytes(Part::Journal).to_vec()),
            media,
            open: HashMap::new(),
            unflushed: Vec::new(),
            chain: Vec::new(),
            places: HashMap::new(),
            submitted: HashMap::new(),
            copies: [superblock.version; COPIES],
            version: superblock.version,
            versions: BTreeMap::from([(superblock.version, superblock)]),
            promised: Epoch(0),
            lost: None,
        }
    }

    /// Injects a fault: the disk reports success for this operation without performing it.
    pub(crate) fn lose(&mut self, id: OpId) {
        self.lost = Some(id);
    }

    /// Returns the state after a restart from superblock version `chosen`. Earlier reports to peers
    /// still bind the node, and nothing is in flight.
    ///
    /// A newer superblock with only one copy is void, and its version number may be reused.
    pub(crate) fn restarted(&self, chosen: u64) -> Self {
        let mut after = Self {
            media: self.media.restarted(),
            open: HashMap::new(),
            unflushed: Vec::new(),
            version: chosen,
            ..self.clone()
        };
        after.versions.retain(|version, _| *version <= chosen);
        for (copy, version) in after.copies.iter_mut().enumerate() {
            let at = copy * COPY_STRIDE_BYTES as usize;
            let block = &after.media.bytes(Part::Meta)[at..at + BLOCK_BYTES];
            let found = Superblock::decode(copy, block).ok().flatten();
            // A void copy must not count towards a later superblock with the same version.
            *version = found.map_or(0, |superblock| superblock.version);
            if *version > chosen {
                *version = 0;
            }
        }
        after
    }

    /// Returns the last record of the durable chain.
    pub(crate) fn tail(&self) -> RecordId {
        let last = self.chain.last();
        last.map_or(RecordId::NONE, |link| link.header.last_id())
    }

    /// Applies the next step, and calls `fresh` for each batch that becomes durable. Fails if the
    /// node's write or report breaks a protocol rule.
    pub(crate) fn step(
        &mut self,
        step: &Step,
        mut fresh: impl FnMut(&Link, &[u8]),
    ) -> Result<(), String> {
        match step {
            Step::Begin(id, op) => {
                self.open.insert(*id, Arc::clone(op));
                match (op.part, &op.work) {
                    (Part::Journal, Work::Write(bytes)) => self.journal_begins(op.offset, bytes)?,
                    (Part::Meta, Work::Write(bytes)) => self.meta_begins(op.offset, bytes)?,
                    (part, Work::Flush) => {
                        let covered = self.unflushed.iter_mut().filter(|(op, _)| op.part == part);
                        covered.for_each(|(_, flushes)| flushes.push(*id));
                    }
                    _ => {}
                }
            }
            Step::End(id, moved) => {
                let op = self.open.remove(id).ok_or("what ends was not begun")?;
                let is_whole = *moved == Some(op.length());
                let flushed = self
                    .unflushed
                    .extract_if(.., |(_, flushes)| is_whole && flushes.contains(id));
                let mut durable = Vec::from_iter(flushed.map(|(op, _)| op));
                if is_whole && op.durable {
                    durable.push(op);
                } else if is_whole && matches!(op.part, Part::Journal | Part::Meta) {
                    self.unflushed.push((op, Vec::new()));
                }
                for op in durable {
                    match (op.part, &op.work) {
                        (Part::Journal, Work::Write(bytes)) => {
                            self.journal_ended(op.offset, bytes, &mut fresh);
                        }
                        (Part::Meta, Work::Write(bytes)) => self.meta_ended(op.offset, bytes),
                        _ => {}
                    }
                }
            }
            Step::Acked(seq) if *seq > self.tail().seq => {
                return Err(format!(
                    "acknowledged {seq}, and has {} durably",
                    self.tail()
                ));
            }
            Step::Acked(_) => {}
            Step::Reported(promised, tail) => {
                self.promised = self.promised.max(*promised);
                let durable = self.durable_version().promised;
                if *promised > durable {
                    return Err(format!("told of {promised}, has {durable} durably"));
                }
                if *tail != RecordId::NONE && !self.has(*tail) {
                    return Err(format!("told of {tail}, has {} durably", self.tail()));
                }
            }
        }
        let lost = match step {
            Step::Begin(id, _) | Step::End(id, _) => self.lost == Some(*id),
            Step::Acked(_) | Step::Reported(..) => false,
        };
        if lost { Ok(()) } else { self.media.step(step) }
    }

    /// Returns the newest durable superblock.
    pub(crate) fn durable_version(&self) -> &Superblock {
        &self.versions[&self.version]
    }

    fn has(&self, id: RecordId) -> bool {
        let at = self
            .chain
            .partition_point(|link| link.header.last() < id.seq);
        self.chain
            .get(at)
            .is_some_and(|link| link.header.epoch == id.epoch && link.header.first <= id.seq)
    }

    fn journal_begins(&mut self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        let mut at = 0;
        // A write that continues a batch at the start of the ring has no header.
        while let Some(block) = bytes.get(at..at + BLOCK_BYTES)
            && let Ok(header) = batch::read_header(block)
        {
            let place = (offset + at as u64) / BLOCK_BYTES_U64 - 1;
            self.submitted
                .insert(BatchName::of(&header), (header, place));
            self.diverge(&header)?;
            at += header.blocks() as usize * BLOCK_BYTES;
        }
        // The range has no certain contents until the write completes.
        Arc::make_mut(&mut self.journal)[offset as usize..][..bytes.len()].fill(0);
        Ok(())
    }

    /// Truncates the chain if `header` follows an earlier batch than the last. The disk may now
    /// hold either the old batches or the new one.
    fn diverge(&mut self, header: &Header) -> Result<(), String> {
        let Some(place) = self.places.get(&BatchName::before(header)).copied() else {
            return Ok(());
        };
        if place + 1 < self.chain.len() {
            let next = self.chain[place + 1].header;
            if header.epoch <= next.epoch {
                return Err(format!(
                    "{} takes the place of {} (N2)",
                    header.last_id(),
                    next.last_id()
                ));
            }
            for link in self.chain.drain(place + 1..) {
                self.places.remove(&BatchName::of(&link.header));
            }
        }
        Ok(())
    }

    fn journal_ended(&mut self, offset: u64, bytes: &[u8], fresh: &mut impl FnMut(&Link, &[u8])) {
        let journal = Arc::make_mut(&mut self.journal);
        journal[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        loop {
            let (position, prev, checksum) =
                self.chain.last().map_or((0, RecordId::NONE, 0), |l| {
                    (l.end(), l.header.last_id(), l.header.checksum)
                });
            let Ok(header) = batch::read_header(&ring(&self.journal, position, 1)) else {
                return;
            };
            let batch = ring(&self.journal, position, u64::from(header.blocks()));
            let follows = header.prev_id() == prev && header.prev_checksum == checksum;
            if !follows || batch::verify(&batch).is_err() {
                return;
            }
            let link = Link { header, position };
            fresh(&link, &batch);
            self.places.insert(BatchName::of(&header), self.chain.len());
            self.chain.push(link);
        }
    }

    fn meta_begins(&mut self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        let copy = (offset / COPY_STRIDE_BYTES) as usize;
        let decoded = Superblock::decode(copy, bytes).ok().flatten();
        let superblock = decoded.ok_or("a superblock that does not verify was submitted")?;
        let version = superblock.version;
        let earlier = self.versions.insert(version, superblock);
        if earlier.is_some_and(|earlier| earlier != self.versions[&version]) {
            return Err(format!("two superblocks of version {version}"));
        }
        Ok(())
    }

    fn meta_ended(&mut self, offset: u64, bytes: &[u8]) {
        let copy = (offset / COPY_STRIDE_BYTES) as usize;
        let Ok(Some(superblock)) = Superblock::decode(copy, bytes) else {
            return;
        };
        let version = superblock.version;
        self.copies[copy] = version;
        if self.copies.iter().filter(|v| **v == version).count() >= COPIES_QUORUM {
            self.version = self.version.max(version);
        }
    }
}

/// Returns `blocks` blocks of a journal's ring from `position`, wrapping at the end.
pub(crate) fn ring(journal: &[u8], position: u64, blocks: u64) -> Cow<'_, [u8]> {
    let at = position % RING_BLOCKS;
    let before = (RING_BLOCKS - at).min(blocks);
    let bytes = |block: u64, blocks: u64| {
        let from = (1 + block) as usize * BLOCK_BYTES;
        &journal[from..from + blocks as usize * BLOCK_BYTES]
    };
    if before == blocks {
        Cow::Borrowed(bytes(at, blocks))
    } else {
        let mut joined = bytes(at, before).to_vec();
        joined.extend_from_slice(bytes(0, blocks - before));
        Cow::Owned(joined)
    }
}
