//! Parses a node's I/O trace into disk operations, completions and reports to peers, in the
//! reactor's order.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use data_path::reactor::record::io_trace::{self, Change, Entry, Noted, Part};
use replicator::types::*;

/// The effect of an operation on its file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Work {
    /// Writes bytes.
    Write(Vec<u8>),
    /// Zeroes this many bytes.
    Zero(u64),
    /// Makes the file's completed changes durable.
    Flush,
}

/// A disk operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Op {
    pub(crate) part: Part,
    pub(crate) offset: u64,
    /// Whether the operation is durable once it completes.
    pub(crate) durable: bool,
    pub(crate) work: Work,
}

impl Op {
    /// Returns the number of bytes that the operation changes.
    pub(crate) fn length(&self) -> u64 {
        match &self.work {
            Work::Write(bytes) => bytes.len() as u64,
            Work::Zero(length) => *length,
            Work::Flush => 0,
        }
    }
}

/// Identifies an operation. Ids increase in submission order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct OpId(pub(crate) u64);

/// One event of a trace.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// An operation was submitted.
    Begin(OpId, Arc<Op>),
    /// An operation completed, with the number of bytes transferred. `None` means that it failed.
    End(OpId, Option<u64>),
    /// The node reported to a peer that its log is durable through this record.
    Acked(Seq),
    /// The node reported its promised epoch and its last record to a peer.
    Reported(Epoch, RecordId),
}

/// A step and its time.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    pub(crate) nanos: u64,
    pub(crate) step: Step,
}

/// A client's write or zeroing that was acknowledged.
#[derive(Debug)]
pub(crate) struct Done {
    /// The time of the reply.
    pub(crate) nanos: u64,
    pub(crate) volume: VolumeId,
    pub(crate) offset: u64,
    pub(crate) change: Change,
    /// The last record admitted before the request. The request's records come after it.
    pub(crate) after: Seq,
    /// The last committed record at the time of the reply. The request's records are not after it.
    pub(crate) until: Seq,
}

/// The parsed trace of one node.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    pub(crate) moments: Vec<Moment>,
    pub(crate) done: Vec<Done>,
}

impl Trace {
    /// Reads a trace from its file.
    pub(crate) fn read(path: &Path) -> Self {
        let entries = io_trace::read(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        Self::of(entries)
    }

    fn of(entries: Vec<Entry>) -> Self {
        let mut trace = Self::default();
        let mut open = HashMap::new();
        let mut asked = HashMap::new();
        let mut next = 0;
        for Entry { nanos, noted } in entries {
            let mut begin = |key, op: Op| {
                let id = OpId(next);
                next += 1;
                assert!(open.insert(key, id).is_none(), "one operation per key");
                Step::Begin(id, Arc::new(op))
            };
            let step = match noted {
                Noted::Write {
                    key,
                    part,
                    offset,
                    durable,
                    bytes,
                } => begin(
                    key,
                    Op {
                        part,
                        offset,
                        durable,
                        work: Work::Write(bytes),
                    },
                ),
                Noted::Zero {
                    key,
                    part,
                    offset,
                    length,
                    ..
                } => begin(
                    key,
                    Op {
                        part,
                        offset,
                        durable: false,
                        work: Work::Zero(length),
                    },
                ),
                Noted::Flush { key, part } => begin(
                    key,
                    Op {
                        part,
                        offset: 0,
                        durable: true,
                        work: Work::Flush,
                    },
                ),
                Noted::Ended { key, result } => {
                    let id = open.remove(&key).expect("what ends was begun");
                    Step::End(id, result.ok())
                }
                Noted::Acked(id) => Step::Acked(id.seq),
                Noted::Reported { promised, tail } => Step::Reported(promised, tail),
                Noted::Asked {
                    req,
                    admitted,
                    change,
                } => {
                    // The id of a request that was never answered may be reused.
                    asked.insert(req, (admitted, change));
                    continue;
                }
                Noted::Answered {
                    req,
                    committed: until,
                    done,
                } => {
                    let (after, change) = asked.remove(&req).expect("what is answered was asked");
                    if let (Some((volume, offset, change)), true) = (change, done) {
                        trace.done.push(Done {
                            nanos,
                            volume,
                            offset,
                            change,
                            after,
                            until,
                        });
                    }
                    continue;
                }
            };
            trace.moments.push(Moment { nanos, step });
        }
        trace
    }
}
