//! Repeats a failed read in isolation, before its error is reported (P6).
//!
//! The kernel merges adjacent reads into one request, and fails all of them together. So an error
//! shows a fault in the read's own blocks only if no adjacent read was in flight. The failed reads
//! are repeated one at a time. A repetition waits for the adjacent reads, and new ones wait for it.

use std::collections::VecDeque;

use super::tickets::{ROOM, slot};
use crate::io::{DiskOp, Output, SideFile};
use crate::memory::Buffer;
use crate::types::*;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum File {
    Journal,
    Store(VolumeId),
    Side(SideFile),
}

#[derive(Debug)]
struct Read<B> {
    ticket: Ticket,
    file: File,
    offset: u64,
    buffer: B,
}

impl<B: Buffer> Read<B> {
    fn end(&self) -> u64 {
        self.offset + u64::from(self.buffer.blocks()) * BLOCK_BYTES_U64
    }

    fn is_adjacent_to(&self, other: &Self) -> bool {
        self.file == other.file && (self.end() == other.offset || other.end() == self.offset)
    }

    fn output(&self) -> Output<B> {
        let (ticket, offset, buffer) = (self.ticket, self.offset, self.buffer.clone());
        let op = match self.file {
            File::Journal => DiskOp::JournalRead { offset, buffer },
            File::Store(volume) => DiskOp::StoreRead {
                volume,
                offset,
                buffer,
            },
            File::Side(file) => DiskOp::SideRead {
                file,
                offset,
                buffer,
            },
        };
        Output::Disk { ticket, op }
    }
}

/// The reads that have not ended. A read keeps its ticket for its repetition.
#[derive(Debug)]
pub(super) struct Rereads<B> {
    /// The first attempts in flight, by the slots of their tickets.
    started: Vec<Option<Read<B>>>,
    started_count: usize,
    /// The read that has been the only one of `started` since its start, if there is one.
    lone: Option<Ticket>,
    /// The reads whose first attempt has failed. The front one is isolated.
    failed: VecDeque<Read<B>>,
    /// Whether the repetition of the isolated read is in flight.
    is_repeating: bool,
    /// New reads that are adjacent to the isolated one.
    held: Vec<Read<B>>,
}

impl<B: Buffer> Rereads<B> {
    pub(super) fn new() -> Self {
        Self {
            started: Vec::with_capacity(ROOM),
            started_count: 0,
            lone: None,
            failed: VecDeque::new(),
            is_repeating: false,
            held: Vec::new(),
        }
    }

    /// Passes an operation to the driver, unless it is a read that has to wait.
    #[inline]
    pub(super) fn issue(&mut self, ticket: Ticket, op: DiskOp<B>, out: &mut VecDeque<Output<B>>) {
        let (file, offset, buffer) = match op {
            DiskOp::JournalRead { offset, buffer } => (File::Journal, offset, buffer),
            DiskOp::StoreRead {
                volume,
                offset,
                buffer,
            } => (File::Store(volume), offset, buffer),
            DiskOp::SideRead {
                file,
                offset,
                buffer,
            } => (File::Side(file), offset, buffer),
            op => return out.push_back(Output::Disk { ticket, op }),
        };
        let read = Read {
            ticket,
            file,
            offset,
            buffer,
        };
        match self.failed.front() {
            Some(isolated) if isolated.is_adjacent_to(&read) => self.held.push(read),
            _ => self.start(read, out),
        }
    }

    fn start(&mut self, read: Read<B>, out: &mut VecDeque<Output<B>>) {
        let slot = slot(read.ticket);
        if self.started.len() <= slot {
            self.started.resize_with(slot + 1, || None);
        }
        out.push_back(read.output());
        self.lone = (self.started_count == 0).then_some(read.ticket);
        self.started_count += 1;
        self.started[slot] = Some(read);
    }

    #[inline]
    fn take_started(&mut self, ticket: Ticket) -> Option<Read<B>> {
        let read = self.started.get_mut(slot(ticket))?.take()?;
        self.started_count -= 1;
        Some(read)
    }

    /// Handles an operation's error. Returns `true` if it is a read that will be repeated.
    pub(super) fn on_error(&mut self, ticket: Ticket, out: &mut VecDeque<Output<B>>) -> bool {
        let Some(read) = self.take_started(ticket) else {
            return false;
        };
        // A lone read cannot have been merged. A store's block still gets a second attempt, because
        // a passing error would make it a bad block.
        let is_store_block = matches!(read.file, File::Store(_)) && read.buffer.blocks() == 1;
        if self.lone == Some(ticket) && !is_store_block {
            return false;
        }
        self.failed.push_back(read);
        self.repeat_if_isolated(out);
        true
    }

    /// Forgets an operation whose result is final.
    #[inline]
    pub(super) fn on_end(&mut self, ticket: Ticket, out: &mut VecDeque<Output<B>>) {
        self.take_started(ticket);
        if self.failed.is_empty() {
            return;
        }
        if (self.failed.pop_front_if(|read| read.ticket == ticket)).is_some() {
            self.is_repeating = false;
            for read in std::mem::take(&mut self.held) {
                self.start(read, out);
            }
        }
        self.repeat_if_isolated(out);
    }

    fn repeat_if_isolated(&mut self, out: &mut VecDeque<Output<B>>) {
        let mut started = self.started.iter().flatten();
        if !self.is_repeating
            && let Some(read) = self.failed.front()
            && !started.any(|other| other.is_adjacent_to(read))
        {
            self.is_repeating = true;
            out.push_back(read.output());
        }
    }
}
