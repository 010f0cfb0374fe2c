//! Derives the expected state from all three traces: the cluster's log, when each record was
//! committed, and when each write was acknowledged. It uses only the completed writes, not the
//! recovery code.

use std::collections::HashMap;

use data_path::reactor::record::io_trace::Change;
use replicator::journal::batch::{self, Header, Kind};
use replicator::store::sums::BlockSum;
use replicator::types::*;

use crate::cluster::NODES;
use crate::trace::{Done, Moment, Trace};
use crate::walk::{BatchName, Link, Walk};

/// A batch that became durable on at least one node.
#[derive(Debug)]
struct Batch {
    header: Header,
    bytes: Vec<u8>,
}

/// The contents of a block after one record.
#[derive(Clone, Copy, Debug)]
struct Version {
    seq: Seq,
    /// The batch, and the block's index in it. `None` means zeroes.
    from: Option<(BatchName, u32)>,
    /// The expected entry in the checksum table.
    sum: BlockSum,
}

/// The cluster's final log, and its progress over time.
#[derive(Debug, Default)]
pub(crate) struct Truth {
    batches: HashMap<BatchName, Batch>,
    /// The last record of each batch in the log.
    log: HashMap<BatchName, Seq>,
    pub(crate) tail: RecordId,
    /// All versions of a block, oldest first.
    blocks: HashMap<(VolumeId, u64), Vec<Version>>,
    /// The last record that was durable on a majority, over time.
    majority: Vec<(u64, Seq)>,
    /// The last record that an acknowledged write depends on, over time.
    promised: Vec<(u64, Seq)>,
    /// The number of batches that were durable on some node but are not in the final log.
    pub(crate) cut: usize,
    /// The number of acknowledged changes.
    pub(crate) done: usize,
}

static ZEROES: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

impl Truth {
    /// Analyzes the traces. Fails if they contradict each other or break a protocol rule.
    pub(crate) fn of(traces: &[Trace]) -> Result<Self, String> {
        let mut truth = Self::default();
        let mut names = HashMap::new();
        let (mut tails, mut ends) = (Vec::new(), Vec::new());
        for (node, trace) in traces.iter().enumerate() {
            let mut walk = Walk::created(node);
            for Moment { nanos, step } in &trace.moments {
                let before = walk.tail();
                let mut added = Vec::new();
                walk.step(step, |link, bytes| added.push((*link, bytes.to_vec())))
                    .map_err(|error| format!("node {node}: {error}"))?;
                for (Link { header, .. }, bytes) in added {
                    let (id, name) = (header.last_id(), BatchName::of(&header));
                    if *names.entry(id).or_insert(name) != name {
                        return Err(format!("two batches are called {id} (N1)"));
                    }
                    truth.batches.insert(name, Batch { header, bytes });
                }
                if walk.tail() != before
                    && let Some(link) = walk.chain.last()
                {
                    tails.push((*nanos, node, BatchName::of(&link.header)));
                }
            }
            ends.extend(walk.chain.last().map(|link| link.header));
        }
        let end = ends.iter().max_by_key(|header| header.last_id());
        truth.follow(end.ok_or("no log")?)?;
        for end in &ends {
            if !truth.log.contains_key(&BatchName::of(end)) {
                return Err(format!("a log ends with {}, which was cut", end.last_id()));
            }
        }
        truth.time(tails);
        for trace in traces {
            for done in &trace.done {
                let needed = truth.last_record_needed_for(done)?;
                truth.promised.push((done.nanos, needed));
                truth.done += 1;
            }
        }
        truth.promised.sort_unstable();
        running_maximum(&mut truth.promised);
        truth.cut = truth.batches.len() - truth.log.len();
        Ok(truth)
    }

    /// Builds the final log by following the chain back from the batch `end`.
    fn follow(&mut self, end: &Header) -> Result<(), String> {
        self.tail = end.last_id();
        let mut chain = vec![BatchName::of(end)];
        let mut at = *end;
        while at.prev_id() != RecordId::NONE {
            let prev = self.batches.get(&BatchName::before(&at));
            at = prev.ok_or("the log has a gap")?.header;
            chain.push(BatchName::of(&at));
        }
        for name in chain.into_iter().rev() {
            let batch = &self.batches[&name];
            self.log.insert(name, batch.header.last());
            let records = batch::descriptors(&batch.bytes, &batch.header).flatten();
            for (seq, record) in (batch.header.first.0..).map(Seq).zip(records) {
                let from = |index| match record.kind {
                    Kind::Write => Some(Some((name, record.payload + index))),
                    Kind::Zero { .. } => Some(None),
                    Kind::Epoch | Kind::Membership | Kind::Demote | Kind::Volumes => None,
                };
                for index in 0..record.blocks {
                    if let Some(from) = from(index) {
                        let block = (record.volume, record.block + u64::from(index));
                        let sum = from.map_or(BlockSum::ZERO, |(_, at)| {
                            let bytes = &batch.bytes[at as usize * BLOCK_BYTES..][..BLOCK_BYTES];
                            BlockSum::of(block.0, block.1, bytes)
                        });
                        let versions = self.blocks.entry(block).or_default();
                        versions.push(Version { seq, from, sum });
                    }
                }
            }
        }
        Ok(())
    }

    /// Computes `majority` from `tails`, which has the time, node and batch of each new log end.
    fn time(&mut self, mut tails: Vec<(u64, usize, BatchName)>) {
        tails.sort_unstable();
        let mut durable = [Seq(0); NODES];
        for (nanos, node, name) in tails {
            durable[node] = durable[node].max(self.part_of_log(name));
            let mut sorted = durable;
            sorted.sort_unstable();
            self.majority.push((nanos, sorted[NODES / 2]));
        }
    }

    /// Returns the last record of the final log in the chain that ends with batch `name`.
    fn part_of_log(&self, mut name: BatchName) -> Seq {
        loop {
            if let Some(seq) = self.log.get(&name) {
                return *seq;
            }
            let Some(batch) = self.batches.get(&name) else {
                return Seq(0);
            };
            name = BatchName::before(&batch.header);
        }
    }

    /// Returns the last record that the log must keep to preserve an acknowledged change.
    fn last_record_needed_for(&self, done: &Done) -> Result<Seq, String> {
        let length = match &done.change {
            Change::Bytes(bytes) => bytes.len() as u64,
            Change::Zeroes(length) => *length,
        };
        let (mut at, end) = (done.offset, done.offset + length);
        let mut needed = Seq(0);
        while at < end {
            let block = at / BLOCK_BYTES_U64;
            let to = end.min((block + 1) * BLOCK_BYTES_U64);
            let range = (at % BLOCK_BYTES_U64) as usize..(at % BLOCK_BYTES_U64 + to - at) as usize;
            let wanted = match &done.change {
                Change::Bytes(bytes) => {
                    &bytes[(at - done.offset) as usize..(to - done.offset) as usize]
                }
                Change::Zeroes(_) => &ZEROES[range.clone()],
            };
            let versions = self.blocks.get(&(done.volume, block));
            let found = versions.into_iter().flatten().find(|version| {
                version.seq > done.after
                    && version.seq <= done.until
                    && self.contents(version)[range.clone()] == *wanted
            });
            let found = found.ok_or_else(|| {
                format!(
                    "bytes {at}..{to} of volume {} were acknowledged, and no committed record has them",
                    done.volume
                )
            })?;
            needed = needed.max(found.seq);
            at = to;
        }
        Ok(needed)
    }

    fn contents(&self, version: &Version) -> &[u8] {
        match version.from {
            None => &ZEROES,
            Some((name, block)) => {
                &self.batches[&name].bytes[block as usize * BLOCK_BYTES..][..BLOCK_BYTES]
            }
        }
    }

    fn version(&self, volume: VolumeId, block: u64, through: Seq) -> Option<&Version> {
        let versions = self.blocks.get(&(volume, block))?;
        let newer = versions.partition_point(|version| version.seq <= through);
        versions[..newer].last()
    }

    /// Returns the contents of a block after records 1 to `through`.
    pub(crate) fn block(&self, volume: VolumeId, block: u64, through: Seq) -> &[u8] {
        let version = self.version(volume, block, through);
        version.map_or(&ZEROES, |version| self.contents(version))
    }

    /// Returns the last of records 1 to `through` that changed a block, or 0 if none did. Zeroing
    /// changes no block that is zeroes already.
    pub(crate) fn changed(&self, volume: VolumeId, block: u64, through: Seq) -> Seq {
        let versions = self.blocks.get(&(volume, block)).into_iter().flatten();
        let (mut changed, mut has_data) = (Seq(0), false);
        for version in versions.take_while(|version| version.seq <= through) {
            if std::mem::replace(&mut has_data, version.from.is_some()) || has_data {
                changed = version.seq;
            }
        }
        changed
    }

    /// Returns whether `sum` is a correct checksum of a block after records 1 to `through`.
    pub(crate) fn is_sum(&self, volume: VolumeId, block: u64, through: Seq, sum: BlockSum) -> bool {
        let version = self.version(volume, block, through);
        // The checksum is usually identical, which avoids computing another one.
        sum == version.map_or(BlockSum::ZERO, |version| version.sum)
            || (sum != BlockSum::UNKNOWN
                && sum.admits(volume, block, self.block(volume, block, through)))
    }

    /// Returns the last record of a batch, if the batch is in the final log.
    pub(crate) fn in_log(&self, name: BatchName) -> Option<Seq> {
        self.log.get(&name).copied()
    }

    /// Returns the last record that was durable on a majority at `nanos`. No later record can have
    /// been committed.
    pub(crate) fn majority_at(&self, nanos: u64) -> Seq {
        at(&self.majority, nanos)
    }

    /// Returns the last record that the writes acknowledged by `nanos` depend on.
    pub(crate) fn acknowledged_at(&self, nanos: u64) -> Seq {
        at(&self.promised, nanos)
    }
}

fn running_maximum(points: &mut [(u64, Seq)]) {
    let mut most = Seq(0);
    for (_, seq) in points {
        most = most.max(*seq);
        *seq = most;
    }
}

fn at(points: &[(u64, Seq)], nanos: u64) -> Seq {
    match points.partition_point(|(when, _)| *when <= nanos) {
        0 => Seq(0),
        later => points[later - 1].1,
    }
}
