//! Reads one volume of a point, and has `repld` repair the bad blocks that it meets (U4).

use std::ops::Range;
use std::time::{Duration, Instant};

use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::Node;
use repl_cluster::node::points::{ConcurrentFiles, Files};
use replicator::types::{BLOCK_BYTES, VolumeId};
use replicator::undo::catalogue::PointError;
use replicator::undo::image::{Image, Stretch};
use replicator::undo::point::Point;

/// How long the repair of one block may take.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(15);

/// The pause before the same block is reported again.
const PAUSE: Duration = Duration::from_millis(100);

/// Why a read has failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Point(#[from] PointError),
    #[error(
        "block {0} of the point is damaged in this node's undo file: use a later point, or another node"
    )]
    Saved(u64),
    #[error(
        "block {0} of the point is damaged, and was not repaired ({1}); replctl verify --repair tries again"
    )]
    Stored(u64, String),
}

pub struct PointReader {
    node: Node,
    volume: String,
    files: ConcurrentFiles,
    image: Image,
    /// Whether the blocks of [`Image::lost`] read as zeroes, instead of failing.
    zeroes_lost: bool,
}

impl PointReader {
    pub fn open(
        node: &Node,
        files: Files,
        point: &Point,
        (id, volume): (VolumeId, &str),
    ) -> Result<Self, ReadError> {
        let mut files = ConcurrentFiles::from(files);
        let image = Image::open(&mut files, point, id)?;
        Ok(Self {
            node: node.clone(),
            volume: volume.to_owned(),
            files,
            image,
            zeroes_lost: false,
        })
    }

    /// Lets [`Self::read`] return zeroes for the blocks of [`Image::lost`].
    pub fn zero_lost(&mut self) {
        self.zeroes_lost = true;
    }

    pub fn image(&self) -> &Image {
        &self.image
    }

    /// See [`Image::stretches`].
    pub(crate) fn stretches(
        &mut self,
        blocks: Range<u64>,
        count_max: usize,
    ) -> Result<Vec<Stretch>, PointError> {
        self.image.stretches(&mut self.files, blocks, count_max)
    }

    /// See [`Image::read_ranges`]. It starts no repair.
    pub fn try_ranges(
        &mut self,
        ranges: &[Range<u64>],
        buffer: &mut [u8],
    ) -> Result<(), PointError> {
        self.image.read_ranges(&mut self.files, ranges, buffer)
    }

    /// Fills `buffer` with whole blocks, from block `first` on.
    pub fn read(&mut self, first: u64, buffer: &mut [u8]) -> Result<(), ReadError> {
        match self.image.read(&mut self.files, first, buffer) {
            Err(PointError::BadBlock(_)) => {
                let mut blocks = (first..).zip(buffer.chunks_exact_mut(BLOCK_BYTES));
                blocks.try_for_each(|(block, data)| self.read_or_repair(block, data))
            }
            result => Ok(result?),
        }
    }

    fn read_or_repair(&mut self, block: u64, data: &mut [u8]) -> Result<(), ReadError> {
        let (began, mut pause) = (Instant::now(), Duration::ZERO);
        loop {
            let repair = match self.image.read(&mut self.files, block, data) {
                Err(PointError::BadBlock(_)) if self.zeroes_lost && self.image.is_lost(block) => {
                    data.fill(0);
                    return Ok(());
                }
                Err(PointError::BadBlock(_)) if !self.image.is_in_store(block) => {
                    return Err(ReadError::Saved(block));
                }
                Err(PointError::BadBlock(_)) if began.elapsed() > REPAIR_TIMEOUT => {
                    Err("the repair takes too long".to_owned())
                }
                Err(PointError::BadBlock(_)) => self.request_repair(block),
                result => return Ok(result?),
            };
            repair.map_err(|why| ReadError::Stored(block, why))?;
            std::thread::sleep(std::mem::replace(&mut pause, PAUSE));
        }
    }

    fn request_repair(&self, block: u64) -> Result<(), String> {
        let (volume, timeout_ms) = (self.volume.clone(), REPAIR_TIMEOUT.as_secs() * 1000);
        let request = Request::RepairBlock {
            volume,
            block,
            timeout_ms,
        };
        match Client::connect_to(&self.node).and_then(|mut client| client.request(&request)) {
            Ok(Response::Error(error)) => Err(error.message),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}
