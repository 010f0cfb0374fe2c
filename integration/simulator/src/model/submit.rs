//! The driver's part in passing a client request to the core.

use replicator::Replica;
use replicator::event::Event;
use replicator::io::*;
use replicator::memory::Purpose;
use replicator::types::*;
use replicator::view::Contents;
use replicator::write_lease::WriterId;

use super::client::{Kind, Mapped, Request};
use super::content::{content, unit_offset};
use super::ids::volume_id;
use super::memory::SimMemory;

/// The number of blocks in a hole map. Most requests go to these first blocks of a volume.
const MAPPED_BLOCKS: u64 = 12;

/// The result of offering a request to the core.
pub(crate) enum Submission {
    Accepted,
    /// The core has no capacity or memory for the request yet.
    Deferred,
    /// A real driver would not let the request through.
    Rejected,
}

/// Passes a request to the core, if the core can take it. `writer` is `None` for a plain client.
pub(crate) fn submit(
    replica: &mut Replica<SimMemory>,
    now: Time,
    id: u64,
    request: &mut Request,
    writer: Option<WriterId>,
) -> Submission {
    // Drivers reject requests past the end of a volume, and accept no client while one shrinks.
    let volume = volume_id(request.volume);
    if unit_offset(request.units.end) > replica.limit(volume) || replica.exports_wait() {
        return Submission::Rejected;
    }
    if writer.is_none() && replica.is_rewinding(volume) {
        return Submission::Rejected;
    }
    if replica.capacity().requests == 0 {
        return Submission::Deferred;
    }
    let offset = unit_offset(request.units.start);
    let length = unit_offset(request.units.end) - offset;
    let bytes = u32::try_from(length).expect("at most 1 MiB");
    let mut borrowed = Vec::new();
    let op = match request.kind {
        Kind::Flush => {
            // A real driver reads the store between the map and the flush. The simulator reads it
            // when the reply arrives.
            let blocks = replica.volumes().blocks(volume).min(MAPPED_BLOCKS);
            request.map = hole_map(replica, volume, blocks);
            ClientOp::Flush
        }
        Kind::Read => ClientOp::Read {
            volume,
            offset,
            length: bytes,
        },
        Kind::Zero { may_deallocate } => ClientOp::Zero {
            volume,
            offset,
            length,
            may_deallocate,
        },
        Kind::Write { owned } => {
            let fill = |bytes: &mut Vec<u8>| content(request.stamp, request.units.clone(), bytes);
            let data = if owned {
                let blocks = request.blocks();
                let blocks = u32::try_from(blocks.end - blocks.start).expect("at most 256 blocks");
                let at = BLOCK_BYTES + usize::try_from(offset % BLOCK_BYTES_U64).expect("small");
                let memory = replica.memory();
                match memory.alloc_written(Purpose::Client, HEADER_BLOCKS + blocks, at, fill) {
                    Some(buffer) => WriteData::Owned(buffer),
                    None => return Submission::Deferred,
                }
            } else {
                fill(&mut borrowed);
                WriteData::Borrowed(&borrowed)
            };
            ClientOp::Write {
                volume,
                offset,
                length: bytes,
                data,
            }
        }
    };
    let req = ReqId(id);
    if writer.is_some_and(|writer| !replica.accepts(writer, &op)) {
        return Submission::Rejected;
    }
    replica.on_event(now, Event::Client { writer, req, op });
    request.submitted = true;
    Submission::Accepted
}

/// Returns the core's hole map of the first `blocks` blocks of a volume.
fn hole_map(replica: &Replica<SimMemory>, volume: VolumeId, blocks: u64) -> Vec<Mapped> {
    let end = usize::try_from(blocks).expect("few blocks");
    let mut map = vec![Mapped::AsStored; end];
    for part in replica.unapplied(volume, 0..blocks) {
        let mapped = match part.contents {
            Contents::Zeroes { .. } => Mapped::Zeroes,
            Contents::Anything => Mapped::Anything,
        };
        let from = usize::try_from(part.start).expect("few blocks");
        map[from..from + usize::try_from(part.blocks).expect("few blocks")].fill(mapped);
    }
    map
}
