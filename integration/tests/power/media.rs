//! A model of what a disk may hold after a power cut.
//!
//! # The rule
//!
//! A *sector* is 512 bytes, and is written atomically. A *change* is a write or a zeroed range. A
//! change that was submitted before the cut is **durable** in two cases:
//!
//! - It is a write with RWF_DSYNC that completed before the cut. A short write is durable only for
//!   the bytes that it transferred.
//! - It completed before a flush of the same file was submitted, and that flush completed before
//!   the cut.
//!
//! Nothing else becomes durable. In particular, a write with RWF_DSYNC does not flush earlier
//! writes.
//!
//! Two changes to the same sector are never in flight together. The core must not rely on any order
//! among operations in flight, so a trace with such an overlap is an error. The changes to a sector
//! are therefore ordered by submission.
//!
//! After the cut, a sector holds its last durable change **or any change that was submitted
//! later**. Each sector of a change that is not durable is kept or lost independently. Kept sectors
//! are applied in submission order, and never replace a later durable change.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use data_path::reactor::record::io_trace::Part;
use integration::Rng;
use replicator::io::DiskError;
use replicator::recover::BlockRead;

use crate::cluster::{JOURNAL_BYTES, VOLUMES, created, sums_bytes};
use crate::trace::{Op, OpId, Step, Work};

const SECTOR: usize = 512;

/// The durable contents of a file.
#[derive(Clone, Debug)]
struct File {
    bytes: Vec<u8>,
    /// For each sector, the id of the operation that last changed it, plus one. 0 means unchanged.
    owners: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    InFlight,
    Ended,
    /// The operation failed, or was a short write.
    Failed,
}

/// A change that is not durable.
#[derive(Clone, Debug)]
struct Volatile {
    op: Arc<Op>,
    state: State,
}

/// The disks of a node at one point in its trace.
#[derive(Clone, Debug)]
pub(crate) struct Media {
    files: BTreeMap<Part, File>,
    volatile: BTreeMap<OpId, Volatile>,
    /// The flushes in flight, each with the changes that it will make durable.
    flushes: HashMap<OpId, Vec<OpId>>,
    durable_writes_count: bool,
    /// The files whose flushes do nothing.
    flushes_ignored: Vec<Part>,
}

/// The effect of a power cut on the changes that are not durable.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fate {
    /// All are lost.
    Lost,
    /// All are kept.
    Kept,
    /// Each change is kept or lost as a whole.
    Whole,
    /// Each sector is kept with a probability of this many eighths.
    Torn(u64),
    /// Each change is lost, kept or torn, chosen at random.
    Mixed,
}

impl Fate {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        match rng.below(8) {
            0 => Self::Lost,
            1 => Self::Kept,
            2 => Self::Whole,
            3 | 4 => Self::Torn(1 + rng.below(7)),
            _ => Self::Mixed,
        }
    }
}

/// The sectors that [`Media::tear`] overwrote, with their old contents.
#[derive(Debug)]
pub(crate) struct Torn(Vec<(Part, usize, [u8; SECTOR])>);

impl Media {
    /// Returns the disks of a new node.
    pub(crate) fn created(node: usize) -> Self {
        let (meta, mut journal) = created(node);
        journal.resize(JOURNAL_BYTES as usize, 0);
        let stores = (0..).zip(VOLUMES).map(|(volume, bytes)| {
            let part = Part::Store(replicator::types::VolumeId(volume));
            (part, vec![0; bytes as usize])
        });
        let zeroes = |bytes: u64| vec![0; bytes as usize];
        let files = [
            (Part::Meta, meta),
            (Part::Journal, journal),
            (Part::Sums, zeroes(sums_bytes())),
            (Part::Stage, zeroes(VOLUMES.iter().sum())),
        ];
        let files = files.into_iter().chain(stores).map(|(part, bytes)| {
            let owners = vec![0; bytes.len() / SECTOR];
            (part, File { bytes, owners })
        });
        Self {
            files: files.collect(),
            volatile: BTreeMap::new(),
            flushes: HashMap::new(),
            durable_writes_count: true,
            flushes_ignored: Vec::new(),
        }
    }

    /// Injects a fault: writes with RWF_DSYNC are no longer durable.
    pub(crate) fn ignore_durable_writes(&mut self) {
        self.durable_writes_count = false;
    }

    /// Injects a fault: flushes of this file do nothing.
    pub(crate) fn ignore_flushes(&mut self, part: Part) {
        self.flushes_ignored.push(part);
    }

    /// Returns the contents of a file.
    pub(crate) fn bytes(&self, part: Part) -> &[u8] {
        &self.files[&part].bytes
    }

    /// Applies one step of the trace. Fails if an operation overlaps another one in flight, or is
    /// outside its file.
    pub(crate) fn step(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::Begin(id, op) => self.begin(*id, op),
            Step::End(id, moved) => {
                self.end(*id, *moved);
                Ok(())
            }
            Step::Acked(_) | Step::Reported(..) => Ok(()),
        }
    }

    fn begin(&mut self, id: OpId, op: &Arc<Op>) -> Result<(), String> {
        let of_file = self.volatile.iter().filter(|(_, l)| l.op.part == op.part);
        if op.work == Work::Flush {
            let counts = !self.flushes_ignored.contains(&op.part);
            let covered = of_file.filter(|(_, l)| l.state == State::Ended && counts);
            let covered = covered.map(|(id, _)| *id).collect();
            self.flushes.insert(id, covered);
            return Ok(());
        }
        let end = op.offset + op.length();
        let in_flight = of_file.filter(|(_, l)| l.state == State::InFlight);
        let mut in_flight = in_flight.map(|(_, l)| &l.op);
        let clash = in_flight.find(|o| o.offset < end && op.offset < o.offset + o.length());
        if let Some(other) = clash {
            return Err(format!(
                "two operations on {:?} in flight at once: {}..{end} and {}..{}",
                op.part,
                op.offset,
                other.offset,
                other.offset + other.length()
            ));
        }
        let aligned = |bytes: u64| bytes.is_multiple_of(SECTOR as u64);
        if !aligned(op.offset) || !aligned(op.length()) || end > self.bytes(op.part).len() as u64 {
            return Err(format!("{:?} has no range {}..{end}", op.part, op.offset));
        }
        let op = Arc::clone(op);
        let state = State::InFlight;
        self.volatile.insert(id, Volatile { op, state });
        Ok(())
    }

    fn end(&mut self, id: OpId, moved: Option<u64>) {
        if let Some(covered) = self.flushes.remove(&id) {
            if moved.is_some() {
                for id in covered {
                    if let Some(volatile) = self.volatile.remove(&id) {
                        self.settle(id, &volatile.op, volatile.op.length());
                    }
                }
            }
            return;
        }
        let Some(volatile) = self.volatile.get_mut(&id) else {
            return;
        };
        // A failed or short write may still have changed any of its sectors.
        let complete = match volatile.op.work {
            Work::Write(_) => moved == Some(volatile.op.length()),
            Work::Zero(_) | Work::Flush => moved.is_some(),
        };
        volatile.state = if complete {
            State::Ended
        } else {
            State::Failed
        };
        if volatile.op.durable && self.durable_writes_count {
            let op = Arc::clone(&volatile.op);
            if complete {
                self.volatile.remove(&id);
            }
            self.settle(id, &op, moved.unwrap_or(0));
        }
    }

    /// Makes the first `length` bytes of an operation durable.
    fn settle(&mut self, id: OpId, op: &Op, length: u64) {
        let file = self.files.get_mut(&op.part).expect("it has begun");
        let first = op.offset as usize / SECTOR;
        for sector in 0..length as usize / SECTOR {
            let owner = &mut file.owners[first + sector];
            if *owner <= id.0 {
                *owner = id.0 + 1;
                let to = &mut file.bytes[(first + sector) * SECTOR..][..SECTOR];
                apply_sector(op, sector, to);
            }
        }
    }

    /// Cuts the power: applies the part of the volatile changes that `fate` keeps.
    pub(crate) fn tear(&mut self, fate: Fate, rng: &mut Rng) -> Torn {
        let mut before = Vec::new();
        for (id, volatile) in &self.volatile {
            let fate = match fate {
                Fate::Mixed => match rng.below(4) {
                    0 => Fate::Lost,
                    1 => Fate::Kept,
                    _ => Fate::Torn(1 + rng.below(7)),
                },
                Fate::Whole if rng.in_eight(4) => Fate::Kept,
                Fate::Whole => Fate::Lost,
                other => other,
            };
            let op = &volatile.op;
            let file = self.files.get_mut(&op.part).expect("it has begun");
            let first = op.offset as usize / SECTOR;
            for sector in 0..op.length() as usize / SECTOR {
                let kept = match fate {
                    Fate::Kept => true,
                    Fate::Torn(eighths) => rng.in_eight(eighths),
                    Fate::Lost | Fate::Whole | Fate::Mixed => false,
                };
                if kept && file.owners[first + sector] <= id.0 {
                    let at = (first + sector) * SECTOR;
                    let to = &mut file.bytes[at..][..SECTOR];
                    let mut old = [0; SECTOR];
                    old.copy_from_slice(to);
                    before.push((op.part, at, old));
                    apply_sector(op, sector, to);
                }
            }
        }
        Torn(before)
    }

    /// Undoes [`Self::tear`].
    pub(crate) fn restore(&mut self, torn: Torn) {
        for (part, at, old) in torn.0.into_iter().rev() {
            let file = self.files.get_mut(&part).expect("it was torn");
            file.bytes[at..][..SECTOR].copy_from_slice(&old);
        }
    }

    /// Returns the disks after a restart. The current contents are durable, and nothing is in
    /// flight.
    pub(crate) fn restarted(&self) -> Self {
        let mut after = self.clone();
        after.volatile.clear();
        after.flushes.clear();
        for file in after.files.values_mut() {
            file.owners.fill(0);
        }
        after
    }
}

fn apply_sector(op: &Op, sector: usize, to: &mut [u8]) {
    match &op.work {
        Work::Write(bytes) => to.copy_from_slice(&bytes[sector * SECTOR..][..SECTOR]),
        Work::Zero(_) | Work::Flush => to.fill(0),
    }
}

/// Reads one file of a disk image.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl BlockRead for Reader<'_> {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let at = usize::try_from(offset).map_err(|_| DiskError::Short)?;
        let bytes = self.0.get(at..at + buffer.len()).ok_or(DiskError::Short)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
