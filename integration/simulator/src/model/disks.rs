//! The disks of one node, and the lengths and owners of its store files. The core must extend or
//! create a file before it accesses blocks there.

use replicator::io::DiskError;
use replicator::meta::config::Name;
use replicator::meta::volumes::Volumes;
use replicator::types::VolumeId;
use replicator::undo::files::{NodeFile, NodeFiles};

use super::disk::{Disk, block_at};
use super::undo::UndoFile;

/// The number of stores that each data node has disks for.
pub(crate) const STORES: usize = 3;

/// The disks of one node.
pub(crate) struct Disks {
    pub(crate) meta: Disk,
    pub(crate) journal: Disk,
    pub(crate) stores: Vec<Disk>,
    /// The checksums of the stores' blocks.
    pub(crate) sums: Disk,
    /// The data that a resync has received so far.
    pub(crate) stage: Disk,
    pub(crate) undo: UndoFile,
    /// The owner and the length of each store's file.
    files: Vec<StoreFile>,
    /// The largest size that the stage has ever had, in blocks.
    stage_blocks: u64,
}

/// The file of a store. A field is `None` until the core first changes the file.
#[derive(Clone, Debug, Default)]
struct StoreFile {
    /// The volume that the file was created for.
    of: Option<Name>,
    /// The length of the file, in blocks.
    end: Option<u64>,
}

impl Disks {
    /// Makes all completed writes durable.
    pub(crate) fn flush_all(&mut self) {
        let files = [
            &mut self.meta,
            &mut self.journal,
            &mut self.sums,
            &mut self.stage,
            &mut self.undo.disk,
        ];
        for disk in files.into_iter().chain(&mut self.stores) {
            disk.complete_flush(u64::MAX);
        }
    }

    /// Returns disks with this metadata, this journal label and `volumes` empty stores.
    pub(crate) fn new(meta: &[u8], journal: &[u8], volumes: usize) -> Self {
        let empty = || Disk::with(false, &[]);
        Self {
            meta: Disk::with(true, meta),
            journal: Disk::with(true, journal),
            stores: (0..volumes).map(|_| empty()).collect(),
            sums: empty(),
            stage: empty(),
            undo: UndoFile::default(),
            files: vec![StoreFile::default(); volumes],
            stage_blocks: 0,
        }
    }

    /// Returns disks with the same contents, all of them durable.
    pub(crate) fn copy(&self) -> Self {
        Self {
            meta: self.meta.copy(),
            journal: self.journal.copy(),
            stores: self.stores.iter().map(Disk::copy).collect(),
            sums: self.sums.copy(),
            stage: self.stage.copy(),
            undo: self.undo.copy(),
            files: self.files.clone(),
            stage_blocks: self.stage_blocks,
        }
    }

    /// Extends the stage to the total size of these volumes, if it is shorter.
    pub(crate) fn extend_stage(&mut self, volumes: &Volumes) {
        let blocks = volumes.iter().map(|(id, _)| volumes.blocks(id)).sum();
        self.stage_blocks = self.stage_blocks.max(blocks);
    }

    /// Returns whether the stage has all blocks before `end`.
    pub(crate) fn stage_reaches(&self, end: u64) -> bool {
        end <= self.stage_blocks
    }

    /// Extends the files for a change from `own` to `volumes`. A slot that `own` uses for another
    /// volume is left alone.
    pub(crate) fn extend_files(&mut self, own: &Volumes, volumes: &Volumes) {
        for (id, volume) in volumes.iter().filter(|(id, v)| own.may_have(*id, &v.name)) {
            if !self.belongs_to(id, &volume.name) {
                // The file was created for a volume that was never added.
                self.discard_file(id);
            }
            let file = &mut self.files[usize::from(id.0)];
            file.of = Some(volume.name);
            file.end = file.end.map(|end| end.max(volumes.blocks(id)));
        }
        self.extend_stage(volumes);
    }

    /// Truncates the files to these volumes, and replaces the files of other volumes. Returns the
    /// volumes whose files are new.
    pub(crate) fn fit_files(&mut self, volumes: &Volumes) -> Vec<VolumeId> {
        let mut made = Vec::new();
        for place in 0..self.stores.len() {
            let id = VolumeId(u16::try_from(place).expect("few"));
            let volume = volumes.get(id);
            if let Some(volume) = volume.filter(|v| !self.belongs_to(id, &v.name)) {
                self.discard_file(id);
                self.files[place].of = Some(volume.name);
                made.push(id);
            }
            self.stores[place].truncate(volumes.blocks(id));
            self.files[place].of = volume.map(|v| v.name);
            self.files[place].end = Some(volumes.blocks(id));
        }
        made
    }

    /// Discards the file of a store.
    pub(crate) fn discard_file(&mut self, id: VolumeId) {
        let place = usize::from(id.0);
        self.stores[place].truncate(0);
        self.files[place] = StoreFile {
            of: None,
            end: Some(0),
        };
    }

    /// Returns whether a store's file belongs to the named volume. A file with an unknown owner
    /// does.
    pub(crate) fn belongs_to(&self, id: VolumeId, name: &Name) -> bool {
        self.files[usize::from(id.0)]
            .of
            .is_none_or(|of| of == *name)
    }

    /// Returns whether a store's file has all blocks before `end`.
    pub(crate) fn reaches(&self, volume: VolumeId, end: u64) -> bool {
        let file = self.files.get(usize::from(volume.0));
        file.and_then(|f| f.end).is_none_or(|blocks| end <= blocks)
    }

    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut Disk> {
        let Self {
            meta,
            journal,
            stores,
            sums,
            stage,
            undo,
            files: _,
            stage_blocks: _,
        } = self;
        stores
            .iter_mut()
            .chain([meta, journal, sums, stage, &mut undo.disk])
    }
}

/// An adapter through which the reader of a point reads a node's disks.
pub(crate) struct Files<'a>(pub(crate) &'a Disks);

impl NodeFiles for Files<'_> {
    fn read(&mut self, file: NodeFile, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let disk = match file {
            NodeFile::Meta => &self.0.meta,
            NodeFile::Undo => &self.0.undo.disk,
            NodeFile::Sums => &self.0.sums,
            NodeFile::Store(volume) => &self.0.stores[usize::from(volume.0)],
        };
        disk.read(block_at(offset), buffer)
    }
}
