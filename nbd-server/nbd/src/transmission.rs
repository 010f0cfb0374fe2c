//! Parses requests into operations that lie within the export.
//!
//! This is the only place that validates a request. The order of the checks decides which error a
//! client sees: magic number, payload too long to skip, command, write permission, flags, length,
//! range. With structured replies an error includes a message.

use thiserror::Error;
use zerocopy::FromBytes;

use super::protocol::{
    ALLOCATION_CONTEXT_ID, Command, CommandFlags, Cookie, EXTENDED_REQUEST_MAGIC, Echo, NbdError,
    PAYLOAD_BYTES_MAX, REQUEST_MAGIC, UNFRAGMENTED_BYTES_MAX,
};
use super::terms::{Headers, Terms};
use super::wire::{
    EXTENDED_REQUEST_BYTES, ExtendedRequestHeader, REQUEST_BYTES, RequestHeader,
    STATUS_PAYLOAD_BYTES, StatusPayload,
};

/// The result of parsing client input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransmissionEvent {
    /// All input was consumed, and more is needed.
    NeedInput,
    /// A valid request. Its length is above zero, unless it is a FLUSH.
    Request(Request),
    /// A valid request with no effect: its length is zero, or it is a CACHE, and this server has no
    /// cache. Reply with success at once, without involving the core.
    Done {
        /// The fields that the reply repeats.
        echo: Echo,
    },
    /// An invalid request. Reply with `error`.
    ///
    /// If the request has a payload, the session first discards it, over as many calls as needed.
    /// Some clients treat a reply to a request that they are still sending as a protocol error.
    Reject {
        /// The fields that the reply repeats.
        echo: Echo,
        /// The error code for the reply.
        error: NbdError,
        /// A message for the user.
        text: &'static str,
    },
    /// The client sent DISC. Stop reading, finish the outstanding requests, send their replies, and
    /// close. Every later call returns this event again.
    Disconnect,
    /// The stream cannot be parsed any further. Close at once. Every later call returns this event
    /// again.
    Fatal(FatalReason),
}

/// A request within the bounds of its export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// The fields that the reply repeats. A client may have two requests with the same cookie in
    /// flight.
    pub echo: Echo,
    /// The requested operation.
    pub op: Op,
}

/// A requested operation. Offsets and lengths are in bytes and may have any alignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Read `1..=`[`PAYLOAD_BYTES_MAX`] bytes.
    Read {
        /// The start of the range.
        offset: u64,
        /// The length of the range.
        len: u32,
        /// The DF flag: reply with a single chunk. `len` is then at most
        /// [`UNFRAGMENTED_BYTES_MAX`].
        whole: bool,
    },
    /// Write `1..=`[`PAYLOAD_BYTES_MAX`] bytes, which are the next `len` bytes of the stream.
    Write {
        /// The start of the range.
        offset: u64,
        /// The length of the range.
        len: u32,
        /// Reply only when the data is durable.
        fua: bool,
    },
    /// Make all acknowledged writes durable, including those of other connections.
    Flush,
    /// Discard a range of any length.
    Trim {
        /// The start of the range.
        offset: u64,
        /// The length of the range.
        len: u64,
        /// Reply only when the effect is durable.
        fua: bool,
    },
    /// Zero a range of any length.
    WriteZeroes {
        /// The start of the range.
        offset: u64,
        /// The length of the range.
        len: u64,
        /// Reply only when the zeroes are durable.
        fua: bool,
        /// Keep the range allocated.
        no_hole: bool,
    },
    /// Report which parts of a range are allocated and which read as zeroes.
    BlockStatus {
        /// The start of the range.
        offset: u64,
        /// The length of the range.
        len: u64,
        /// The REQ_ONE flag: return only one extent.
        one: bool,
    },
}

/// The reason why a connection in transmission must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FatalReason {
    /// A request does not start with its magic number.
    #[error("request has the wrong magic number {0:#010x}")]
    BadMagic(u32),
    /// A request's payload is too long to discard before an error reply.
    #[error("payload of {len} bytes is too long to skip")]
    PayloadTooLong {
        /// The payload's length in bytes.
        len: u64,
    },
    /// The caller asked for a request although the session is not in transmission.
    #[error("the session is not in transmission")]
    NotInTransmission,
}

/// The maximum buffered size of a request: an extended header and the payload of a BLOCK_STATUS.
const PARTIAL_BYTES_MAX: usize = EXTENDED_REQUEST_BYTES + STATUS_PAYLOAD_BYTES;

/// The transmission phase of one connection.
#[derive(Debug)]
pub(super) struct Transmission {
    size_bytes: u64,
    terms: Terms,
    payload_bytes_max: u32,
    skipping: Option<Skip>,
    ended: Option<TransmissionEvent>,
    partial: [u8; PARTIAL_BYTES_MAX],
    partial_bytes: usize,
}

/// A request that will be rejected once its payload has been discarded.
#[derive(Clone, Copy, Debug)]
struct Skip {
    echo: Echo,
    error: NbdError,
    text: &'static str,
    left_bytes: u32,
}

impl Transmission {
    /// Starts the transmission phase on an export of `size_bytes`.
    ///
    /// A payload above both `skip_bytes_max` and [`PAYLOAD_BYTES_MAX`] is fatal. With extended
    /// headers any payload above [`PAYLOAD_BYTES_MAX`] is fatal, because such a client has been
    /// sent that limit.
    pub(super) fn new(size_bytes: u64, terms: Terms, skip_bytes_max: u32) -> Self {
        let payload_bytes_max = match terms.headers {
            Headers::Extended => PAYLOAD_BYTES_MAX,
            _ => skip_bytes_max.max(PAYLOAD_BYTES_MAX),
        };
        Self {
            size_bytes,
            terms,
            payload_bytes_max,
            skipping: None,
            ended: None,
            partial: [0; PARTIAL_BYTES_MAX],
            partial_bytes: 0,
        }
    }

    pub(super) fn terms(&self) -> Terms {
        self.terms
    }

    /// Sets the export size against which later requests are validated.
    pub(super) fn resize(&mut self, size_bytes: u64) {
        self.size_bytes = size_bytes;
    }

    pub(super) fn reject_write(&mut self, echo: Echo, left_bytes: u32, text: &'static str) {
        self.skipping = Some(Skip {
            echo,
            error: NbdError::Perm,
            text,
            left_bytes,
        });
    }

    /// Consumes input up to the end of one request. Returns the number of bytes consumed and the
    /// event.
    pub(super) fn step(&mut self, input: &[u8]) -> (usize, TransmissionEvent) {
        if let Some(event) = self.ended {
            return (0, event);
        }
        if let Some(skip) = self.skipping {
            return self.skip(skip, input);
        }
        let header_bytes = match self.terms.headers {
            Headers::Extended => EXTENDED_REQUEST_BYTES,
            _ => REQUEST_BYTES,
        };
        let mut rest = input;
        let is_complete = self.fill(&mut rest, header_bytes)
            && (!self.has_context_payload() || self.fill(&mut rest, PARTIAL_BYTES_MAX));
        if !is_complete {
            return (input.len(), TransmissionEvent::NeedInput);
        }
        let decoded = self.decode();
        self.partial_bytes = 0;
        let taken = input.len() - rest.len();
        match decoded {
            Ok(event) => (taken, event),
            Err(skip) => {
                let (skipped, event) = self.skip(skip, rest);
                (taken + skipped, event)
            }
        }
    }

    /// Buffers input until `wanted` bytes are available. Returns whether they are.
    fn fill(&mut self, rest: &mut &[u8], wanted: usize) -> bool {
        let missing = wanted.saturating_sub(self.partial_bytes).min(rest.len());
        let (head, tail) = rest.split_at(missing);
        self.partial[self.partial_bytes..][..missing].copy_from_slice(head);
        self.partial_bytes += missing;
        *rest = tail;
        self.partial_bytes >= wanted
    }

    /// Returns the buffered header, widened to the extended format.
    fn header(&self) -> ExtendedRequestHeader {
        const FITS: &str = "the buffer holds a whole header";
        if self.terms.headers == Headers::Extended {
            let (header, _) = ExtendedRequestHeader::read_from_prefix(&self.partial).expect(FITS);
            return header;
        }
        let (header, _) = RequestHeader::read_from_prefix(&self.partial).expect(FITS);
        ExtendedRequestHeader {
            magic: header.magic,
            flags: header.flags,
            command: header.command,
            cookie: header.cookie,
            offset: header.offset,
            len: u64::from(header.len.get()).into(),
        }
    }

    /// Whether the request is a BLOCK_STATUS whose payload has the length for exactly one context.
    fn has_context_payload(&self) -> bool {
        if self.terms.headers != Headers::Extended {
            return false;
        }
        let header = self.header();
        header.command == Command::BlockStatus.to_wire()
            && CommandFlags::from_wire(header.flags.get()).contains(CommandFlags::PAYLOAD_LEN)
            && header.len == STATUS_PAYLOAD_BYTES as u64
    }

    /// Turns the buffered request into an event. Returns `Err` for a rejected request, whose
    /// payload must be discarded first.
    fn decode(&mut self) -> Result<TransmissionEvent, Skip> {
        let header = self.header();
        let extended = self.terms.headers == Headers::Extended;
        let magic = if extended {
            EXTENDED_REQUEST_MAGIC
        } else {
            REQUEST_MAGIC
        };
        if header.magic != magic {
            return Ok(self.end(FatalReason::BadMagic(header.magic.get())));
        }
        let command = Command::from_wire(header.command.get());
        let flags = CommandFlags::from_wire(header.flags.get());
        let has_payload = match command {
            Some(Command::Disconnect) => {
                self.ended = Some(TransmissionEvent::Disconnect);
                return Ok(TransmissionEvent::Disconnect);
            }
            // A WRITE always has a payload. With extended headers it should set PAYLOAD_LEN, but
            // QEMU's client does not.
            Some(Command::Write) => true,
            _ => extended && flags.contains(CommandFlags::PAYLOAD_LEN),
        };
        let payload_bytes = if has_payload { header.len.get() } else { 0 };
        if payload_bytes > self.payload_bytes_max.into() {
            return Ok(self.end(FatalReason::PayloadTooLong { len: payload_bytes }));
        }
        let echo = Echo {
            cookie: Cookie(header.cookie.get()),
            offset: header.offset.get(),
        };
        match self.validate(command, flags, (echo.offset, header.len.get())) {
            Ok(Some(op)) => Ok(TransmissionEvent::Request(Request { echo, op })),
            Ok(None) => Ok(TransmissionEvent::Done { echo }),
            Err(Refusal(error, text)) => Err(Skip {
                echo,
                error,
                text,
                // This BLOCK_STATUS payload has been buffered already.
                left_bytes: if self.has_context_payload() {
                    0
                } else {
                    payload_bytes as u32
                },
            }),
        }
    }

    /// Discards the part of a rejected request's payload that is in `input`.
    fn skip(&mut self, skip: Skip, input: &[u8]) -> (usize, TransmissionEvent) {
        let Skip {
            echo,
            error,
            text,
            left_bytes,
        } = skip;
        let taken = input.len().min(left_bytes as usize);
        let left_bytes = left_bytes - taken as u32;
        if left_bytes > 0 {
            self.skipping = Some(Skip { left_bytes, ..skip });
            return (taken, TransmissionEvent::NeedInput);
        }
        self.skipping = None;
        (taken, TransmissionEvent::Reject { echo, error, text })
    }

    fn end(&mut self, reason: FatalReason) -> TransmissionEvent {
        let event = TransmissionEvent::Fatal(reason);
        self.ended = Some(event);
        event
    }

    /// Validates a request and returns its operation, or `None` if it has no effect.
    fn validate(
        &self,
        command: Option<Command>,
        flags: CommandFlags,
        (offset, mut len): (u64, u64),
    ) -> Result<Option<Op>, Refusal> {
        use CommandFlags as F;
        let invalid = |text| Err(Refusal(NbdError::Inval, text));
        let has_context_payload = self.has_context_payload();
        let command = match command {
            None | Some(Command::Disconnect | Command::Resize) => {
                return invalid("unknown command");
            }
            Some(Command::BlockStatus) if !self.terms.allocation => {
                return invalid("base:allocation was not negotiated for this export");
            }
            Some(command) => command,
        };
        let changes = matches!(
            command,
            Command::Write | Command::Trim | Command::WriteZeroes
        );
        if changes && self.terms.read_only {
            return Err(Refusal(NbdError::Perm, "this export is read-only"));
        }
        let accepted = match command {
            Command::Read => F::DF.when(self.terms.headers.has_chunks()),
            Command::Write => F::PAYLOAD_LEN.when(self.terms.headers == Headers::Extended),
            // Zeroing is always fast, because no payload is received or replicated.
            Command::WriteZeroes => F::NO_HOLE.with(F::FAST_ZERO),
            Command::BlockStatus => F::REQ_ONE.with(F::PAYLOAD_LEN.when(has_context_payload)),
            _ => F::NONE,
        };
        // FUA is advertised, so every command must accept it, even where it has no effect.
        if !accepted.with(F::FUA).contains(flags) {
            return invalid("invalid flags for this command");
        }
        if has_context_payload {
            let (_, payload) = self.partial.split_at(EXTENDED_REQUEST_BYTES);
            let payload = StatusPayload::ref_from_bytes(payload).expect("it was collected");
            if payload.context != ALLOCATION_CONTEXT_ID {
                return invalid("there is no such context");
            }
            len = payload.len.get();
        }
        match command {
            // The offset and length of a FLUSH are reserved, and some clients send garbage there.
            Command::Flush => return Ok(Some(Op::Flush)),
            Command::Read | Command::Write if len > PAYLOAD_BYTES_MAX.into() => {
                return invalid("the payload is longer than the largest block size, 32 MiB");
            }
            Command::BlockStatus if len == 0 => {
                return invalid("BLOCK_STATUS needs a length above zero");
            }
            _ => {}
        }
        if offset
            .checked_add(len)
            .is_none_or(|end| end > self.size_bytes)
        {
            let error = match command {
                Command::Write | Command::WriteZeroes => NbdError::NoSpc,
                _ => NbdError::Inval,
            };
            return Err(Refusal(
                error,
                "the range extends past the end of the export",
            ));
        }
        let whole = flags.contains(F::DF);
        if whole && len > UNFRAGMENTED_BYTES_MAX.into() {
            let text = "a read with the DF flag is limited to 1 MiB";
            return Err(Refusal(NbdError::Overflow, text));
        }
        if len == 0 {
            return Ok(None);
        }
        let payload_bytes = len as u32;
        let fua = flags.contains(F::FUA);
        Ok(match command {
            Command::Read => Some(Op::Read {
                offset,
                len: payload_bytes,
                whole,
            }),
            Command::Write => Some(Op::Write {
                offset,
                len: payload_bytes,
                fua,
            }),
            Command::Trim => Some(Op::Trim { offset, len, fua }),
            Command::WriteZeroes => Some(Op::WriteZeroes {
                offset,
                len,
                fua,
                no_hole: flags.contains(F::NO_HOLE),
            }),
            Command::BlockStatus => Some(Op::BlockStatus {
                offset,
                len,
                one: flags.contains(F::REQ_ONE),
            }),
            _ => None,
        })
    }
}

/// An error code and its message.
struct Refusal(NbdError, &'static str);

#[cfg(test)]
mod tests;
