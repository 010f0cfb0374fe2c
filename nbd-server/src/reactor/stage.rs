//! What lies between a socket and a session: nothing, or TLS, here or in the kernel.
//!
//! Sessions see bytes received and bytes to send. Where the kernel does not do it, a stage opens what the socket delivers where it lies,
//! and seals what is to be sent in memory of its own: a batch is being journaled at that time, and goes to several peers.

use replicator::memory::Buffer;
use replicator::types::BLOCK_BYTES;

use super::pool::{Pool, PoolBuffer};
use super::ring::{Segment, Segments};
use crate::tls::kernel::KernelRecords;
use crate::tls::records::{HEADER_BYTES, OVERHEAD_BYTES, PAYLOAD_BYTES_MAX};
use crate::tls::{RecordError, Records};

/// Blocks of the memory in which records are sealed: four full ones.
pub const SEALED_BLOCKS: u32 = 17;

const _: () = assert!(
    4 * (PAYLOAD_BYTES_MAX + OVERHEAD_BYTES) < SEALED_BLOCKS as usize * BLOCK_BYTES,
    "four full records fit"
);

/// What is done to the bytes of a connection.
#[derive(Debug)]
pub enum Stage {
    /// Nothing.
    Plain,
    /// They are sealed.
    Tls(Box<Tls>),
    /// The kernel seals them.
    Kernel(Box<KernelRecords>),
}

/// The records of a connection, and those that are on their way.
#[derive(Debug)]
pub struct Tls {
    records: Records,
    sealed: PoolBuffer,
    /// Which part of them has not been sent.
    start: usize,
    end: usize,
}

/// What became of bytes that have arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Arrived {
    /// How many plain ones are at the front now.
    pub plain: usize,
    /// How many sealed ones are behind those, for which something is still to come.
    pub sealed: usize,
    /// Whether the other side has ended the connection behind the plain ones.
    pub ended: bool,
}

impl Stage {
    /// TLS, with memory from `pool`; `None` if that is used up.
    pub fn tls(records: Records, pool: &Pool) -> Option<Self> {
        Some(Self::Tls(Box::new(Tls {
            records,
            sealed: pool.alloc_connection(SEALED_BLOCKS)?,
            start: 0,
            end: 0,
        })))
    }

    /// Turns bytes that have arrived into plain ones, at the front of the same memory.
    ///
    /// # Errors
    /// The other side has ended the connection and said nothing before, or somebody changed them.
    pub fn open(&mut self, bytes: &mut [u8]) -> Result<Arrived, RecordError> {
        let Self::Tls(tls) = self else {
            return Ok(Arrived {
                plain: bytes.len(),
                sealed: 0,
                ended: false,
            });
        };
        let (mut plain, mut from, mut ended) = (0, 0, false);
        while !ended {
            match tls.records.open(&mut bytes[plain..], from - plain) {
                Ok(Some(record)) => {
                    plain += record.payload_bytes;
                    from += record.record_bytes;
                }
                Ok(None) => break,
                // Nothing counts that may follow.
                Err(RecordError::Closed) if plain > 0 => (from, ended) = (bytes.len(), true),
                Err(error) => return Err(error),
            }
        }
        let sealed = bytes.len() - from;
        bytes.copy_within(from.., plain);
        Ok(Arrived {
            plain,
            sealed,
            ended,
        })
    }

    /// Whether the socket takes and gives plain bytes, so that a payload can be received to where it stays.
    pub fn is_plain(&self) -> bool {
        !matches!(self, Self::Tls(_))
    }
}

impl Tls {
    /// What is to be sent next of `out`: records are sealed for as much of it as fits, once those before are out.
    ///
    /// # Errors
    /// No more may be sent on this connection.
    pub fn next(&mut self, out: &mut Segments) -> Result<Segment, RecordError> {
        if self.is_sent() {
            self.seal(out)?;
        }
        Ok(Segment {
            buffer: self.sealed.clone(),
            start: self.start,
            length: self.end - self.start,
        })
    }

    fn seal(&mut self, out: &mut Segments) -> Result<(), RecordError> {
        let memory = self.sealed.bytes_mut();
        let mut end = self.records.renew(memory)?;
        let mut segments = out.iter_mut();
        let (mut segment, mut whole) = (segments.next(), 0);
        while segment.is_some() && memory.len() > end + OVERHEAD_BYTES {
            let record = &mut memory[end..];
            let room = PAYLOAD_BYTES_MAX.min(record.len() - OVERHEAD_BYTES);
            let mut length = 0;
            while length < room
                && let Some(part) = &mut segment
            {
                let bytes = part.length.min(room - length);
                let from = &part.buffer.bytes()[part.start..part.start + bytes];
                record[HEADER_BYTES + length..][..bytes].copy_from_slice(from);
                (part.start, part.length) = (part.start + bytes, part.length - bytes);
                length += bytes;
                if part.length == 0 {
                    whole += 1;
                    segment = segments.next();
                }
            }
            end += self.records.seal(record, length);
        }
        out.drain(..whole);
        (self.start, self.end) = (0, end);
        Ok(())
    }

    /// The close_notify record.
    pub(super) fn close(&mut self) -> Vec<u8> {
        self.records.close()
    }

    /// So many bytes are out.
    pub fn sent(&mut self, bytes: usize) {
        self.start = self.end.min(self.start + bytes);
    }

    /// Whether all that was sealed is out.
    pub fn is_sent(&self) -> bool {
        self.start == self.end
    }

    /// The rest is not for anybody any more.
    pub fn forget(&mut self) {
        (self.start, self.end) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::reactor::pool::PoolSizes;
    use crate::tls::channel::tests::pair;

    fn pool() -> Pool {
        Pool::new(&PoolSizes {
            connection_blocks: 1024,
            ..PoolSizes::ONES
        })
        .unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn what_is_sealed_of_segments_is_opened_whole_whatever_the_pieces(
            lengths in proptest::collection::vec(1..150_000_usize, 1..8),
            pieces in proptest::collection::vec(1..40_000_usize, 1..8),
        ) {
            let pool = pool();
            let (sends, receives) = pair(5000);
            let Some(Stage::Tls(mut sends)) = Stage::tls(sends.into_parts().0, &pool) else {
                panic!("there is memory");
            };
            let mut receives = Stage::tls(receives.into_parts().0, &pool).unwrap();
            let (mut out, mut said, mut heard) = (Segments::new(), Vec::new(), Vec::new());
            for (number, length) in lengths.into_iter().enumerate() {
                let blocks = u32::try_from(length.div_ceil(BLOCK_BYTES)).unwrap();
                let mut buffer = pool.alloc_connection(blocks).unwrap();
                buffer.bytes_mut().fill(number as u8 + 1);
                let start = length % 100;
                said.extend_from_slice(&buffer.bytes()[start..length]);
                out.push(Segment { buffer, start, length: length - start });
            }
            out.retain(|segment| segment.length > 0);
            let (mut bytes, mut plain, mut wire) = (Vec::new(), 0, Vec::new());
            let mut pieces = pieces.into_iter().cycle();
            while !out.is_empty() || !sends.is_sent() {
                let segment = sends.next(&mut out).unwrap();
                // The socket takes a part of it at a time.
                let taken = segment.length.min(pieces.next().unwrap());
                wire.extend_from_slice(&segment.buffer.bytes()[segment.start..][..taken]);
                drop(segment);
                sends.sent(taken);
                bytes.append(&mut wire);
                let arrived = receives.open(&mut bytes[plain..]).unwrap();
                plain += arrived.plain;
                bytes.truncate(plain + arrived.sealed);
                if plain > 20_000 {
                    heard.extend(bytes.drain(..plain));
                    plain = 0;
                }
            }
            heard.extend_from_slice(&bytes[..plain]);
            prop_assert!(heard == said, "{} bytes of {}", heard.len(), said.len());
            prop_assert_eq!(bytes.len(), plain);
        }
    }
}
