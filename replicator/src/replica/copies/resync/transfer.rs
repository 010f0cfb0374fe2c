//! The state of one resync: the groups that have arrived, and the requests in flight.

use std::ops::Range;

use arrayvec::ArrayVec;

use crate::journal::log::{TableAt, Tail};
use crate::meta::config::ConfigAt;
use crate::meta::superblock;
use crate::meta::volumes::Volumes;
use crate::meta::write_leases::WriteLeases;
use crate::store::sums::{BlockSum, GROUP_BLOCKS, PAGE_GROUPS, SumTable, Table};
use crate::types::*;
use crate::wire::frame::{ASKED_BLOCKS_MAX, EpochHistory};

/// The most unanswered requests for blocks.
pub(crate) const REQUESTS_MAX: usize = 4;
/// The stage is saved after this many new bytes.
const SAVE_BYTES: u64 = 64 << 20;
/// A stage with any unsaved data is saved after this many leases.
const SAVE_LEASES: u64 = 2;

pub(super) type Sums = ArrayVec<BlockSum, ASKED_BLOCKS_MAX>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Waiting for a source, for the committed records to be applied, and for room.
    Preparing,
    /// Waiting for a disk job that clears or saves the stage, or forgets checksums.
    DiskJob,
    /// Waiting for the Primary to start the stream.
    Requested,
    Running,
    /// The stage is the image, or about to become it, and is merged into the stores.
    Merging,
    NoSpace {
        retry_at: Time,
    },
}

/// An unanswered request for blocks.
#[derive(Clone, Debug)]
pub(super) struct BlockRequest {
    pub(super) token: u64,
    pub(super) volume: VolumeId,
    pub(super) blocks: Range<u64>,
    /// The checksums that were sent with the request.
    pub(super) own_sums: Sums,
}

/// The groups of the Primary's last list of changes. Those that are still not known must be
/// fetched.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) volume: VolumeId,
    pub(super) groups: Range<u64>,
    /// For a direct transfer: the blocks' checksums before they were forgotten. Otherwise empty.
    pub(super) former_sums: Vec<BlockSum>,
}

#[derive(Debug)]
pub(super) struct Transfer {
    /// Identifies this transfer's disk jobs and writes.
    pub(super) serial: u64,
    pub(super) stage: SumTable,
    /// The last record in the stores. The stage is valid only on top of exactly that state.
    pub(super) base: Seq,
    pub(super) phase: Phase,
    /// The stores are inconsistent until the transfer is complete (C3).
    pub(super) is_in_place: bool,
    /// The stage ran out of space, and the policy allows continuing in place.
    pub(super) stage_was_full: bool,
    /// The peers must be told that this node is inconsistent, once that is durable.
    pub(super) must_report: bool,
    /// For an in-place transfer: the source's volumes have other slots than the stores'. Everything
    /// is then staged after all, and no progress survives a restart.
    pub(super) has_other_slots: bool,

    /// The connection to pull from.
    pub(super) source: Option<ConnId>,
    /// The connection whose stream continues after `at`, in answer to the latest request.
    pub(super) stream: Option<ConnId>,
    /// A Primary that asked for another resync during the merge.
    pub(super) next_source: Option<ConnId>,
    /// The token of the request for the stream.
    pub(super) token: u64,

    /// The last staged record. It gets a journal position only when the log restarts after it.
    pub(super) at: Tail,
    pub(super) committed: Seq,
    /// The stream is without gaps from this record to `at`. A group that was staged as of an older
    /// record is not known.
    pub(super) since: Seq,
    /// The newest record whose data may be in the stage.
    pub(super) through: Seq,
    /// The config, epochs and volumes at `at`. The volumes are this node's own until the stream
    /// starts.
    pub(super) config: Option<ConfigAt>,
    pub(super) epochs: EpochHistory,
    pub(super) volumes: TableAt,
    /// The write leases at `at`, once the stream has started.
    pub(super) write_leases: WriteLeases,

    /// A source has listed the changes of all groups before this one since the process started.
    /// Later groups are not known, because a crash may have left newer blocks in the stage than its
    /// table shows.
    pub(super) listed_until: (VolumeId, u64),
    /// Every group before this one is known or requested.
    pub(super) scan: (VolumeId, u64),
    pub(super) listed: Option<Listed>,
    /// The unanswered request for a list of changes: its token, volume and first group.
    pub(super) list_request: Option<(u64, VolumeId, u64)>,
    pub(super) requests: ArrayVec<BlockRequest, REQUESTS_MAX>,
    /// No request is sent before this time.
    pub(super) retry_at: Option<Time>,

    pub(super) writes_in_flight: u32,
    /// The ranges that were written since `writes_in_flight` was last 0.
    pub(super) writing: ArrayVec<(VolumeId, Range<u64>), 64>,
    /// The index of the next record in a partly staged batch, or 0.
    pub(super) next_record: usize,
    /// The last batch whose blocks' checksums were forgotten, so that it may be written in place.
    pub(super) unlocked_batch: RecordId,
    pub(super) unsaved_bytes: u64,
    pub(super) saved_at: Time,
    pub(super) total_bytes: u64,
}

impl Transfer {
    /// A transfer that continues from the superblock's `mark`.
    pub(super) fn new(
        serial: u64,
        mark: &superblock::Resync,
        stage: SumTable,
        base: Seq,
        volumes: TableAt,
    ) -> Self {
        Self {
            serial,
            base,
            phase: if mark.merging {
                Phase::Merging
            } else {
                Phase::Preparing
            },
            is_in_place: mark.in_place,
            stage_was_full: false,
            must_report: false,
            has_other_slots: false,
            source: None,
            stream: None,
            next_source: None,
            token: 0,
            at: Tail {
                id: mark.staged,
                position: 0,
                blocks: mark.blocks,
                checksum: mark.checksum,
            },
            committed: mark.committed,
            since: mark.since,
            through: stage.newest().max(mark.staged.seq),
            config: None,
            epochs: EpochHistory::new(),
            volumes,
            write_leases: WriteLeases::default(),
            listed_until: (VolumeId(0), 0),
            scan: (VolumeId(0), 0),
            listed: None,
            list_request: None,
            requests: ArrayVec::new(),
            retry_at: None,
            writes_in_flight: 0,
            writing: ArrayVec::new(),
            next_record: 0,
            unlocked_batch: RecordId::NONE,
            unsaved_bytes: 0,
            saved_at: Time(0),
            total_bytes: 0,
            stage,
        }
    }

    /// A transfer with an empty stage, which keeps at most `pages_max` pages of its table in
    /// memory.
    pub(super) fn empty(
        serial: u64,
        is_in_place: bool,
        pages_max: usize,
        base: Seq,
        volumes: TableAt,
    ) -> Self {
        let mut stage = SumTable::new(Table::Staged, volumes.volumes.sizes());
        stage.keep_at_most(pages_max);
        let mark = superblock::Resync {
            in_place: is_in_place,
            ..superblock::Resync::INCONSISTENT
        };
        Self::new(serial, &mark, stage, base, volumes)
    }

    /// Empties the transfer for other volumes. The new serial detaches it from running disk jobs.
    pub(super) fn reset(&mut self, volumes: TableAt, serial: u64) {
        let pages_max = self.stage.keeps_at_most();
        *self = Self {
            phase: Phase::Preparing,
            stage_was_full: self.stage_was_full,
            must_report: self.must_report,
            source: self.source,
            next_source: self.next_source,
            ..Self::empty(serial, self.is_in_place, pages_max, self.base, volumes)
        };
    }

    /// Whether no stream has started yet.
    pub(super) fn is_empty(&self) -> bool {
        self.at.id == RecordId::NONE
    }

    /// Whether the stores are still a valid image without this transfer.
    pub(super) fn is_optional(&self) -> bool {
        !self.is_in_place && self.phase != Phase::Merging
    }

    /// Whether blocks are written to the stores instead of the stage.
    pub(super) fn is_direct(&self) -> bool {
        self.is_in_place && !self.has_other_slots
    }

    pub(super) fn is_known(&self, volume: VolumeId, group: u64) -> bool {
        (volume, group) < self.listed_until && self.is_recent(volume, group)
    }

    /// Whether a group was staged as of a record of the current stream.
    pub(super) fn is_recent(&self, volume: VolumeId, group: u64) -> bool {
        self.is_of_stream(self.stage.changed(volume, group))
    }

    fn is_of_stream(&self, as_of: Seq) -> bool {
        as_of > Seq(0) && as_of >= self.since
    }

    /// Whether all groups of the page that begins with group `first` are known.
    pub(super) fn is_page_known(&self, volume: VolumeId, first: u64) -> bool {
        let end = self.stage.groups(volume).min(first + PAGE_GROUPS as u64);
        (volume, end) <= self.listed_until
            && self.is_of_stream(*self.stage.page_changes(volume, first).start())
    }

    /// Whether a group is neither known nor requested.
    pub(super) fn lacks(&self, volume: VolumeId, group: u64) -> bool {
        let covers =
            |r: &BlockRequest| r.volume == volume && r.blocks.contains(&(group * GROUP_BLOCKS));
        !self.is_known(volume, group) && !self.requests.iter().any(covers)
    }

    /// The superblock's record of this transfer.
    pub(super) fn mark(&self, merging: bool) -> superblock::Resync {
        if self.is_in_place && self.has_other_slots && !merging {
            return superblock::Resync::INCONSISTENT;
        }
        superblock::Resync {
            staged: self.at.id,
            blocks: self.at.blocks,
            checksum: self.at.checksum,
            committed: self.committed,
            since: self.since,
            written: self.stage.written(),
            merging,
            in_place: self.is_direct(),
            sizes: self.sizes(),
            moved: 0,
        }
    }

    /// The sizes of the staged volumes, in bytes.
    pub(super) fn sizes(&self) -> [u64; VOLUMES_MAX] {
        std::array::from_fn(|slot| {
            let volume = VolumeId(u16::try_from(slot).expect("at most 16 volumes"));
            self.stage.blocks(volume) * BLOCK_BYTES_U64
        })
    }

    pub(super) fn has_sizes_of(&self, volumes: &Volumes) -> bool {
        let sizes = volumes.sizes().chain(std::iter::repeat(0));
        sizes.take(VOLUMES_MAX).eq(self.sizes())
    }

    /// Continues after a disk job, during which the source may have changed.
    pub(super) fn resume_after_job(&mut self) {
        let has_stream = self.source.is_some() && self.source == self.stream;
        self.phase = if has_stream {
            Phase::Running
        } else {
            Phase::Preparing
        };
    }

    pub(super) fn is_save_due(&self, lease_ns: u64, now: Time) -> bool {
        self.unsaved_bytes >= SAVE_BYTES
            || self.unsaved_bytes > 0 && now.since(self.saved_at) >= SAVE_LEASES * lease_ns
    }

    /// Whether a range may be written now. Overlapping writes must wait for each other.
    pub(super) fn may_write(&self, volume: VolumeId, blocks: &Range<u64>) -> bool {
        let overlaps = |(v, other): &(VolumeId, Range<u64>)| {
            *v == volume && other.start < blocks.end && blocks.start < other.end
        };
        !self.writing.iter().any(overlaps) && !self.writing.is_full()
    }

    /// Drops a request that brought no data, and rewinds the scan to its groups.
    pub(super) fn repeat_request(&mut self, index: usize) {
        let request = self.requests.remove(index);
        self.scan = self
            .scan
            .min((request.volume, request.blocks.start / GROUP_BLOCKS));
        // A list that is still in flight would cover later groups.
        (self.listed, self.list_request) = (None, None);
    }

    pub(super) fn has_all_groups(&self) -> bool {
        self.scan.0.0 >= self.stage.volumes()
            && self.list_request.is_none()
            && self.requests.is_empty()
    }

    /// The size of the groups that are not scanned yet or still requested.
    pub(super) fn left_bytes(&self) -> u64 {
        let (first, from) = self.scan;
        let volumes = (first.0..self.stage.volumes()).map(VolumeId);
        let groups: u64 = volumes.map(|v| self.stage.groups(v)).sum();
        let requested: u64 = self
            .requests
            .iter()
            .map(|r| r.blocks.end - r.blocks.start)
            .sum();
        (groups.saturating_sub(from) * GROUP_BLOCKS + requested) * BLOCK_BYTES_U64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_group_is_known_only_after_a_source_has_listed_it() {
        let volume = VolumeId(0);
        let sizes = [2 * GROUP_BLOCKS * BLOCK_BYTES_U64].into_iter();
        let mut stage = SumTable::new(Table::Staged, sizes);
        stage.write(volume, 0, GROUP_BLOCKS, Seq(7), |_| BlockSum::ZERO);
        let mark = superblock::Resync {
            staged: RecordId {
                epoch: Epoch(1),
                seq: Seq(9),
            },
            since: Seq(5),
            ..superblock::Resync::INCONSISTENT
        };
        let volumes = TableAt {
            at: Seq(0),
            volumes: Volumes::default(),
        };
        let mut transfer = Transfer::new(1, &mark, stage, Seq(3), volumes);
        assert!(
            transfer.lacks(volume, 0),
            "the crash may have left newer blocks"
        );
        transfer.listed_until = (volume, 2);
        assert!(!transfer.lacks(volume, 0) && transfer.lacks(volume, 1));
    }
}
