//! The fixed newstyle handshake: client flags, then options until one of them selects an export.
//!
//! The client is untrusted. Memory grows only with the bytes that it has actually sent, up to a
//! limit. After each option the stream is either at the next option's start or closed. INFO has no
//! side effects, so it does not change the reply to a later GO.

mod contexts;

use thiserror::Error;
use zerocopy::byteorder::big_endian::{U16, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::exports::{Export, ExportIndex, ExportQuery, ExportTable};
use super::protocol::{
    BLOCK_BYTES_MIN, BLOCK_BYTES_PREFERRED, EXPORT_NAME_ZEROES_BYTES, FLAG_FIXED_NEWSTYLE,
    FLAG_NO_ZEROES, GREETING_MAGIC, InfoType, OPTION_MAGIC, OPTION_REPLY_MAGIC, OptionCode,
    PAYLOAD_BYTES_MAX, ReplyCode, STRING_BYTES_MAX, TransmissionFlags,
};
use super::terms::{Headers, Limits, Terms};
use super::wire::{
    BlockSizeInfo, ExportInfo, ExportNameReply, Greeting, OptionHeader, OptionReplyHeader,
};

/// The next step for the socket's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NegotiationEvent {
    /// All input was consumed, and more is needed.
    NeedInput,
    /// Send the output, then continue with the rest of the input.
    Send,
    /// Send the output, start TLS, and continue with the decrypted bytes. All input was consumed:
    /// cleartext that follows STARTTLS is discarded.
    StartTls,
    /// Send the output. The transmission phase begins with the rest of the input.
    Transmission {
        /// The export that the client chose.
        export: ExportIndex,
    },
    /// Send the output, if there is any, then close.
    Close(CloseReason),
}

/// The reason why a negotiation ended without an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CloseReason {
    /// The client sent ABORT. This is not an error.
    #[error("the client ended the negotiation")]
    Aborted,
    /// The client set a flag that was not offered.
    #[error("client flags {0:#x} include a flag that was not offered")]
    BadClientFlags(u32),
    /// An option does not start with its magic number.
    #[error("option has the wrong magic number {0:#018x}")]
    BadOptionMagic(u64),
    /// An option's data exceeds [`Limits::option_bytes_max`].
    #[error("option {option} has {len} bytes of data")]
    OptionTooLong {
        /// The option's number.
        option: u32,
        /// The length of the option's data in bytes.
        len: u32,
    },
    /// The client sent more than [`Limits::options_max`] options.
    #[error("more than {0} options on one connection")]
    TooManyOptions(u32),
    /// A client without fixed newstyle, which cannot receive option replies, sent an option that
    /// needs one.
    #[error("option {0} from a client that did not ask for the fixed newstyle protocol")]
    NotFixedNewstyle(u32),
    /// EXPORT_NAME with a name that the protocol does not allow.
    #[error("EXPORT_NAME with an invalid name")]
    InvalidName,
    /// EXPORT_NAME for an export that does not exist.
    #[error("EXPORT_NAME with an unknown export")]
    UnknownExport,
    /// EXPORT_NAME while the exports are not served here.
    #[error("EXPORT_NAME while this node does not serve the exports")]
    NotServing,
    /// EXPORT_NAME after EXTENDED_HEADERS, which the protocol forbids.
    #[error("EXPORT_NAME with extended headers")]
    ExtendedByName,
    /// EXPORT_NAME before TLS, where TLS is required.
    #[error("EXPORT_NAME before TLS")]
    TlsRequired,
}

/// The result of one negotiation step.
pub(super) enum Outcome {
    NeedInput,
    Answered,
    StartTls,
    Chosen {
        export: ExportIndex,
        size_bytes: u64,
        terms: Terms,
    },
    Close(CloseReason),
}

/// The TLS state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tls {
    Unavailable,
    /// TLS is available but optional.
    Offered,
    Required,
    Active,
}

#[derive(Clone, Copy, Debug)]
enum State {
    ClientFlags,
    Header,
    /// Buffering the data of an option that needs it.
    Collect(Received),
    /// Discarding the data of any other option; the number is the bytes left.
    Skip(Received, usize),
}

/// An option whose header has been read.
#[derive(Clone, Copy, Debug)]
struct Received {
    option: OptionCode,
    len: usize,
}

/// The negotiation phase of one connection.
#[derive(Debug)]
pub(super) struct Negotiation {
    limits: Limits,
    tls: Tls,
    fixed_newstyle: bool,
    no_zeroes: bool,
    headers: Headers,
    /// The export for which the client selected the `base:allocation` context.
    allocation_of: Option<ExportIndex>,
    options: u32,
    state: State,
    buffer: Vec<u8>,
    /// The query for the buffered option, which the next step answers.
    pub(super) export_query: Option<ExportQuery>,
}

/// The parsed data of an INFO or GO option.
struct Query<'a> {
    name: &'a str,
    name_wanted: bool,
}

impl Negotiation {
    /// Starts a negotiation and writes the greeting to `output`.
    pub(super) fn new(limits: Limits, tls: Tls, output: &mut Vec<u8>) -> Self {
        put(
            output,
            &Greeting {
                magic: GREETING_MAGIC.into(),
                option_magic: OPTION_MAGIC.into(),
                flags: (FLAG_FIXED_NEWSTYLE | FLAG_NO_ZEROES).into(),
            },
        );
        Self {
            limits,
            tls,
            fixed_newstyle: false,
            no_zeroes: false,
            headers: Headers::Simple,
            allocation_of: None,
            options: 0,
            state: State::ClientFlags,
            buffer: Vec::new(),
            export_query: None,
        }
    }

    /// Consumes input up to the end of one option, and writes its reply to `output`.
    pub(super) fn step(
        &mut self,
        input: &[u8],
        exports: &ExportTable,
        output: &mut Vec<u8>,
    ) -> (usize, Outcome) {
        let mut rest = input;
        let outcome = loop {
            match self.advance(&mut rest, exports, output) {
                Ok(Some(outcome)) => break outcome,
                Ok(None) => {}
                Err(reason) => break Outcome::Close(reason),
            }
        };
        if let Outcome::StartTls = outcome {
            rest = &[];
        }
        (input.len() - rest.len(), outcome)
    }

    /// Consumes the client flags, an option header or an option's data. Returns `None` if the
    /// caller should continue with the next item.
    fn advance(
        &mut self,
        rest: &mut &[u8],
        exports: &ExportTable,
        output: &mut Vec<u8>,
    ) -> Result<Option<Outcome>, CloseReason> {
        match self.state {
            State::ClientFlags => {
                if !self.fill(rest, size_of::<U32>()) {
                    return Ok(Some(Outcome::NeedInput));
                }
                let flags = self.take_buffer::<U32>().get();
                if flags & !u32::from(FLAG_FIXED_NEWSTYLE | FLAG_NO_ZEROES) != 0 {
                    return Err(CloseReason::BadClientFlags(flags));
                }
                self.fixed_newstyle = flags & u32::from(FLAG_FIXED_NEWSTYLE) != 0;
                self.no_zeroes = flags & u32::from(FLAG_NO_ZEROES) != 0;
                self.state = State::Header;
                Ok(None)
            }
            State::Header => {
                if !self.fill(rest, size_of::<OptionHeader>()) {
                    return Ok(Some(Outcome::NeedInput));
                }
                let header = self.take_buffer::<OptionHeader>();
                self.state = self.admit(&header)?;
                Ok(None)
            }
            State::Collect(received) => {
                if !self.fill(rest, received.len) {
                    return Ok(Some(Outcome::NeedInput));
                }
                if self.export_query.take().is_none() {
                    self.export_query = self.query_in(received.option, exports);
                    if self.export_query.is_some() {
                        return Ok(Some(Outcome::Answered));
                    }
                }
                let data = std::mem::take(&mut self.buffer);
                self.state = State::Header;
                self.answer(received, &data, exports, output).map(Some)
            }
            State::Skip(received, left) => {
                let skipped = left.min(rest.len());
                *rest = &rest[skipped..];
                if skipped < left {
                    self.state = State::Skip(received, left - skipped);
                    return Ok(Some(Outcome::NeedInput));
                }
                self.state = State::Header;
                self.answer(received, &[], exports, output).map(Some)
            }
        }
    }

    /// Returns the query for the buffered option, if the session's owner has to judge it.
    fn query_in(&self, option: OptionCode, exports: &ExportTable) -> Option<ExportQuery> {
        let (name, opens) = match option {
            OptionCode::ExportName => {
                (valid_name(&self.buffer)?, self.headers != Headers::Extended)
            }
            OptionCode::Go => (Query::parse(&self.buffer).ok()?.name, true),
            _ => (valid_name(split_string(&self.buffer)?.0)?, false),
        };
        exports.judges_names().then(|| ExportQuery {
            export: name.to_owned(),
            headers: self.headers,
            opens,
        })
    }

    /// Moves input to the buffer until it holds `wanted` bytes. Returns whether it does.
    fn fill(&mut self, rest: &mut &[u8], wanted: usize) -> bool {
        let missing = wanted - self.buffer.len();
        let (head, tail) = rest.split_at(missing.min(rest.len()));
        self.buffer.extend_from_slice(head);
        *rest = tail;
        self.buffer.len() == wanted
    }

    /// Takes the buffer's content as a `T`. The buffer must hold exactly that size.
    fn take_buffer<T: FromBytes>(&mut self) -> T {
        let value = T::read_from_bytes(&self.buffer).expect("filled to the structure's size");
        self.buffer.clear();
        value
    }

    /// Validates an option header, and decides whether to buffer or discard the option's data.
    fn admit(&mut self, header: &OptionHeader) -> Result<State, CloseReason> {
        if header.magic != OPTION_MAGIC {
            return Err(CloseReason::BadOptionMagic(header.magic.get()));
        }
        let (code, len) = (header.option.get(), header.len.get());
        let option = OptionCode::from_wire(code);
        if !self.fixed_newstyle && option != OptionCode::ExportName {
            return Err(CloseReason::NotFixedNewstyle(code));
        }
        if self.options == self.limits.options_max {
            return Err(CloseReason::TooManyOptions(self.limits.options_max));
        }
        self.options += 1;
        if len > self.limits.option_bytes_max {
            return Err(CloseReason::OptionTooLong { option: code, len });
        }
        let received = Received {
            option,
            len: len as usize,
        };
        let tls_missing = self.tls == Tls::Required;
        match option {
            OptionCode::ExportName if tls_missing => Err(CloseReason::TlsRequired),
            OptionCode::ExportName if received.len > STRING_BYTES_MAX => {
                Err(CloseReason::InvalidName)
            }
            OptionCode::ExportName => Ok(State::Collect(received)),
            OptionCode::Info
            | OptionCode::Go
            | OptionCode::ListMetaContext
            | OptionCode::SetMetaContext
                if !tls_missing =>
            {
                Ok(State::Collect(received))
            }
            _ => Ok(State::Skip(received, received.len)),
        }
    }

    /// Replies to an option. `data` is empty if the option's data was discarded.
    fn answer(
        &mut self,
        received: Received,
        data: &[u8],
        exports: &ExportTable,
        output: &mut Vec<u8>,
    ) -> Result<Outcome, CloseReason> {
        use OptionCode as O;
        let mut reply = Reply {
            option: received.option,
            output,
        };
        match received.option {
            O::Abort => {
                reply.put(ReplyCode::Ack, &[]);
                return Err(CloseReason::Aborted);
            }
            O::ExportName => return self.open_by_name(data, exports, output),
            _ if exports.is_stopping() => {
                reply.error(
                    ReplyCode::ErrShutdown,
                    "repld is stopping: reconnect to the next Primary",
                );
            }
            O::StartTls if received.len > 0 => {
                reply.error(ReplyCode::ErrInvalid, "STARTTLS takes no data");
            }
            O::StartTls => match self.tls {
                Tls::Unavailable => reply.error(ReplyCode::ErrPolicy, "TLS is not set up here"),
                Tls::Active => reply.error(ReplyCode::ErrInvalid, "TLS is already in use"),
                Tls::Offered | Tls::Required => {
                    reply.put(ReplyCode::Ack, &[]);
                    self.tls = Tls::Active;
                    // An attacker may have injected the options that were negotiated in cleartext.
                    self.headers = Headers::Simple;
                    self.allocation_of = None;
                    return Ok(Outcome::StartTls);
                }
            },
            _ if self.tls == Tls::Required => {
                reply.error(ReplyCode::ErrTlsReqd, "send STARTTLS first");
            }
            O::List if received.len > 0 => {
                reply.error(ReplyCode::ErrInvalid, "LIST takes no data");
            }
            O::List => {
                for (_, Export { name, .. }) in exports.exports() {
                    let len = U32::new(name.len() as u32);
                    reply.put(ReplyCode::Server, &[len.as_bytes(), name.as_bytes()]);
                }
                reply.put(ReplyCode::Ack, &[]);
            }
            O::Info | O::Go => {
                if let Some((index, export)) = self.describe(data, exports, &mut reply)
                    && received.option == O::Go
                {
                    return Ok(self.chosen(index, export));
                }
            }
            O::StructuredReply if received.len > 0 => {
                reply.error(ReplyCode::ErrInvalid, "STRUCTURED_REPLY takes no data");
            }
            O::StructuredReply if self.headers == Headers::Extended => {
                reply.error(
                    ReplyCode::ErrExtHeaderReqd,
                    "extended headers are in use and already include structured replies",
                );
            }
            O::StructuredReply => {
                self.headers = Headers::Structured;
                reply.put(ReplyCode::Ack, &[]);
            }
            O::ExtendedHeaders if received.len > 0 => {
                reply.error(ReplyCode::ErrInvalid, "EXTENDED_HEADERS takes no data");
            }
            O::ExtendedHeaders => {
                self.headers = Headers::Extended;
                reply.put(ReplyCode::Ack, &[]);
            }
            O::ListMetaContext | O::SetMetaContext => {
                let found = contexts::answer(data, self.headers, exports, &mut reply);
                if received.option == O::SetMetaContext {
                    // Each SET_META_CONTEXT replaces the previous selection, even if it fails.
                    self.allocation_of = found;
                }
            }
            O::PeekExport => {
                reply.error(ReplyCode::ErrUnsup, "unsupported option");
            }
            O::Other(_) => reply.error(ReplyCode::ErrUnsup, "unknown option"),
        }
        Ok(Outcome::Answered)
    }

    /// Handles EXPORT_NAME. The option has no error reply, so a refusal closes the connection.
    fn open_by_name(
        &self,
        data: &[u8],
        exports: &ExportTable,
        output: &mut Vec<u8>,
    ) -> Result<Outcome, CloseReason> {
        if self.headers == Headers::Extended {
            return Err(CloseReason::ExtendedByName);
        }
        let name = valid_name(data).ok_or(CloseReason::InvalidName)?;
        exports.admits(name).map_err(|_| CloseReason::NotServing)?;
        let (index, export) = exports.find(name).ok_or(CloseReason::UnknownExport)?;
        put(
            output,
            &ExportNameReply {
                size: export.size_bytes.into(),
                flags: self.flags(index, export).to_wire().into(),
            },
        );
        if !self.no_zeroes {
            output.extend_from_slice(&[0; EXPORT_NAME_ZEROES_BYTES]);
        }
        Ok(self.chosen(index, export))
    }

    /// Replies to INFO or GO. Returns the export on success.
    fn describe<'a>(
        &self,
        data: &[u8],
        exports: &'a ExportTable,
        reply: &mut Reply<'_>,
    ) -> Option<(ExportIndex, &'a Export)> {
        let query = match Query::parse(data) {
            Ok(query) => query,
            Err(text) => {
                reply.error(ReplyCode::ErrInvalid, text);
                return None;
            }
        };
        let (index, export) = find(query.name, exports, reply)?;
        let info = ExportInfo {
            info: InfoType::Export.to_wire().into(),
            size: export.size_bytes.into(),
            flags: self.flags(index, export).to_wire().into(),
        };
        reply.put(ReplyCode::Info, &[info.as_bytes()]);
        if query.name_wanted {
            let info = U16::new(InfoType::Name.to_wire());
            reply.put(ReplyCode::Info, &[info.as_bytes(), export.name.as_bytes()]);
        }
        // Send the block sizes even if not requested: the same limits apply, and some clients log
        // them.
        let info = BlockSizeInfo {
            info: InfoType::BlockSize.to_wire().into(),
            min: BLOCK_BYTES_MIN.into(),
            preferred: BLOCK_BYTES_PREFERRED.into(),
            max: PAYLOAD_BYTES_MAX.into(),
        };
        reply.put(ReplyCode::Info, &[info.as_bytes()]);
        reply.put(ReplyCode::Ack, &[]);
        Some((index, export))
    }

    /// Returns an export's transmission flags for the features that this client negotiated.
    fn flags(&self, index: ExportIndex, export: &Export) -> TransmissionFlags {
        use TransmissionFlags as F;
        let names_contexts = self.headers == Headers::Extended && self.allocation_of == Some(index);
        let flags = F::SERVED
            .with_if(self.headers.has_chunks(), F::SEND_DF)
            .with_if(names_contexts, F::BLOCK_STATUS_PAYLOAD);
        match export {
            Export {
                read_only: true, ..
            } => flags.without(F::ZEROING).with_if(true, F::READ_ONLY),
            Export { trims: false, .. } => flags.without(F::SEND_TRIM),
            _ => flags,
        }
    }

    fn chosen(&self, index: ExportIndex, export: &Export) -> Outcome {
        Outcome::Chosen {
            export: index,
            size_bytes: export.size_bytes,
            terms: Terms {
                headers: self.headers,
                allocation: self.allocation_of == Some(index),
                read_only: export.read_only,
            },
        }
    }
}

/// Looks up an export. If it cannot be opened, writes the error reply and returns `None`.
fn find<'a>(
    name: &str,
    exports: &'a ExportTable,
    reply: &mut Reply<'_>,
) -> Option<(ExportIndex, &'a Export)> {
    if let Err(text) = exports.admits(name) {
        reply.error(ReplyCode::ErrPolicy, text);
        return None;
    }
    let found = exports.find(name);
    if found.is_none() {
        let text = match name {
            "" => "there is no default export: specify a volume name (LIST shows them)",
            _ => "there is no export of that name: specify a volume name (LIST shows them)",
        };
        reply.error(ReplyCode::ErrUnknown, text);
    }
    found
}

impl<'a> Query<'a> {
    /// Parses the data of INFO or GO. Every length must match exactly.
    fn parse(data: &'a [u8]) -> Result<Self, &'static str> {
        let (name, rest) = split_string(data).ok_or(TOO_SHORT)?;
        let (count, rest) = U16::read_from_prefix(rest).map_err(|_| TOO_SHORT)?;
        if rest.len() != usize::from(count.get()) * size_of::<U16>() {
            return Err("the number of information requests does not match the option's length");
        }
        let name = valid_name(name).ok_or(BAD_NAME)?;
        let wanted = InfoType::Name.to_wire();
        let name_wanted = rest.chunks_exact(size_of::<U16>()).any(|request| {
            U16::read_from_bytes(request).is_ok_and(|request| request.get() == wanted)
        });
        Ok(Self { name, name_wanted })
    }
}

/// A writer for the replies to one option.
struct Reply<'a> {
    option: OptionCode,
    output: &'a mut Vec<u8>,
}

impl Reply<'_> {
    /// Writes one reply whose data is the concatenation of `parts`.
    fn put(&mut self, code: ReplyCode, parts: &[&[u8]]) {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        put(
            self.output,
            &OptionReplyHeader {
                magic: OPTION_REPLY_MAGIC.into(),
                option: self.option.to_wire().into(),
                reply: code.to_wire().into(),
                len: U32::new(len as u32),
            },
        );
        for part in parts {
            self.output.extend_from_slice(part);
        }
    }

    /// Writes an error reply with a message for the user, truncated to the protocol's limit.
    fn error(&mut self, code: ReplyCode, text: &str) {
        let text = &text[..text.floor_char_boundary(STRING_BYTES_MAX)];
        self.put(code, &[text.as_bytes()]);
    }
}

const TOO_SHORT: &str = "the option's data is too short";
const BAD_NAME: &str = "an export name must be UTF-8, at most 4096 bytes, without NUL";

/// Splits off a length-prefixed string. Returns the string and the remaining data.
fn split_string(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = U32::read_from_prefix(data).ok()?;
    rest.split_at_checked(usize::try_from(len.get()).ok()?)
}

/// Returns the name as a string, if the protocol allows it.
fn valid_name(name: &[u8]) -> Option<&str> {
    if name.len() > STRING_BYTES_MAX || name.contains(&0) {
        return None;
    }
    std::str::from_utf8(name).ok()
}

fn put<T: IntoBytes + Immutable>(output: &mut Vec<u8>, value: &T) {
    output.extend_from_slice(value.as_bytes());
}

#[cfg(test)]
mod tests;
