//! Serves BLOCK_STATUS. The connection accepts no other request while its map is being built.

use repl_nbd::Extents;
use replicator::io::ClientOp;
use replicator::types::BLOCK_BYTES_U64;

use super::{Client, Intake};
use crate::reactor::engine::{Engine, Progress};
use crate::reactor::holes::{Cover, Question};

/// A BLOCK_STATUS request in progress.
#[derive(Debug)]
pub(super) struct Status {
    pub(super) job: u32,
    pub(super) offset: u64,
    pub(super) len: u64,
    pub(super) one: bool,
    /// The map, once the mapper has returned it.
    pub(super) extents: Option<Box<Extents>>,
}

impl Client {
    pub(super) fn submit_status(&mut self, engine: &mut Engine, key: u32) -> Result<(), Progress> {
        let volume = self.volume;
        let Intake::Status(status) = &mut self.intake else {
            return Ok(());
        };
        let job = status.job;
        if self.mapping {
            return Err(Progress::Waits);
        }
        if status.extents.is_none() {
            let (offset, len, one) = (status.offset, status.len, status.one);
            let blocks = offset / BLOCK_BYTES_U64..(offset + len).div_ceil(BLOCK_BYTES_U64);
            let mut cover = Cover::new();
            cover.extend(engine.core.unapplied(volume, blocks).take(cover.capacity()));
            engine.mapper.ask(Question {
                client: key,
                volume,
                offset,
                len,
                one,
                cover,
            });
            self.mapping = true;
            return Err(Progress::Waits);
        }
        // A map reveals data like a read, so it needs a valid lease (P5). The core's answer to a
        // flush proves that the lease is valid.
        self.submit(engine, key, job, (0, 0, 0), ClientOp::Flush)?;
        let extents = match &mut self.intake {
            Intake::Status(status) => status.extents.take(),
            _ => None,
        };
        if let Some(job) = self.jobs.get_mut(job) {
            job.extents = extents;
        }
        self.complete(job);
        Ok(())
    }

    /// Delivers the mapper's result for the pending BLOCK_STATUS request.
    pub fn mapped(&mut self, extents: Box<Extents>) {
        self.mapping = false;
        if let Intake::Status(status) = &mut self.intake {
            status.extents = Some(extents);
        }
    }
}
