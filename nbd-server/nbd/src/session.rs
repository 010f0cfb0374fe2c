//! One client connection, from the greeting to the end.
//!
//! A session has two phases. In *negotiation* the caller moves bytes in both directions, and the
//! session writes its replies into its own buffer. In *transmission* the caller supplies bytes,
//! gets requests, and writes the replies itself.
//!
//! The phases may run on different threads. When [`negotiate`](Session::negotiate) returns
//! [`NegotiationEvent::Transmission`], the caller sends the remaining [`output`](Session::output).
//! It then moves the session to the thread that serves requests, together with any input that
//! `negotiate` did not consume. That input goes first to [`next_request`](Session::next_request).

use super::Echo;
use super::exports::{ExportIndex, ExportQuery, ExportTable};
use super::negotiation::{CloseReason, Negotiation, NegotiationEvent, Outcome, Tls};
pub use super::terms::{Headers, Limits, Terms};
use super::transmission::{FatalReason, Transmission, TransmissionEvent};

/// The server's side of one connection. See the [module](self) for how to drive it.
#[derive(Debug)]
pub struct Session {
    phase: Phase,
    output: Vec<u8>,
    sent_bytes: usize,
}

#[derive(Debug)]
enum Phase {
    Negotiation(Negotiation, Limits),
    Transmission(Transmission, ExportIndex),
    Closed(CloseReason),
}

impl Session {
    /// Creates a session that does not offer TLS. Its greeting is ready to send.
    pub fn new(limits: Limits) -> Self {
        Self::start(limits, Tls::Unavailable)
    }

    /// Creates a session that reveals and opens no export before [`NegotiationEvent::StartTls`].
    /// Its greeting is ready to send.
    pub fn requiring_tls(limits: Limits) -> Self {
        Self::start(limits, Tls::Required)
    }

    /// Creates a session in which TLS is optional for the client. Its greeting is ready to send.
    pub fn offering_tls(limits: Limits) -> Self {
        Self::start(limits, Tls::Offered)
    }

    /// Creates a session in transmission on an export of `size_bytes`, with default terms. Benches,
    /// fuzzers and tests use this to skip the negotiation.
    pub fn transmitting(export: ExportIndex, size_bytes: u64, limits: Limits) -> Self {
        Self::transmitting_on(export, size_bytes, Terms::default(), limits)
    }

    /// Creates a session in transmission with the `terms` that another session negotiated.
    pub fn transmitting_on(
        export: ExportIndex,
        size_bytes: u64,
        terms: Terms,
        limits: Limits,
    ) -> Self {
        let transmission = Transmission::new(size_bytes, terms, limits.skip_bytes_max);
        let phase = Phase::Transmission(transmission, export);
        Self {
            phase,
            output: Vec::new(),
            sent_bytes: 0,
        }
    }

    /// Sets the export size against which later requests are validated.
    pub fn resize(&mut self, size_bytes: u64) {
        if let Phase::Transmission(transmission, _) = &mut self.phase {
            transmission.resize(size_bytes);
        }
    }

    fn start(limits: Limits, tls: Tls) -> Self {
        let mut output = Vec::new();
        let negotiation = Negotiation::new(limits, tls, &mut output);
        Self {
            phase: Phase::Negotiation(negotiation, limits),
            output,
            sent_bytes: 0,
        }
    }

    /// Returns the bytes that are waiting to be sent. They are at most the replies to one option,
    /// and the transmission phase adds none.
    pub fn output(&self) -> &[u8] {
        &self.output[self.sent_bytes..]
    }

    /// Marks the first `bytes` of [`output`](Self::output) as sent.
    pub fn advance_output(&mut self, bytes: usize) {
        self.sent_bytes = self.output.len().min(self.sent_bytes.saturating_add(bytes));
        if self.sent_bytes == self.output.len() {
            self.sent_bytes = 0;
            match self.phase {
                Phase::Negotiation(..) => self.output.clear(),
                Phase::Transmission(..) | Phase::Closed(_) => self.output = Vec::new(),
            }
        }
    }

    /// Consumes client input during negotiation. Returns the number of bytes consumed and the next
    /// step. The first call may have empty input.
    ///
    /// One call answers at most one option. While output is pending, it consumes nothing and
    /// returns [`NegotiationEvent::Send`] again. `exports` is consulted again for each option. Once
    /// the negotiation has ended, a call consumes nothing and repeats the last event.
    pub fn negotiate(&mut self, input: &[u8], exports: &ExportTable) -> (usize, NegotiationEvent) {
        let (negotiation, limits) = match &mut self.phase {
            Phase::Negotiation(negotiation, limits) => (negotiation, *limits),
            Phase::Transmission(_, export) => {
                return (0, NegotiationEvent::Transmission { export: *export });
            }
            Phase::Closed(reason) => return (0, NegotiationEvent::Close(*reason)),
        };
        if !self.output.is_empty() {
            return (0, NegotiationEvent::Send);
        }
        let (taken, outcome) = negotiation.step(input, exports, &mut self.output);
        let event = match outcome {
            Outcome::NeedInput => NegotiationEvent::NeedInput,
            Outcome::Answered => NegotiationEvent::Send,
            Outcome::StartTls => NegotiationEvent::StartTls,
            Outcome::Chosen {
                export,
                size_bytes,
                terms,
            } => {
                let transmission = Transmission::new(size_bytes, terms, limits.skip_bytes_max);
                self.phase = Phase::Transmission(transmission, export);
                NegotiationEvent::Transmission { export }
            }
            Outcome::Close(reason) => {
                self.phase = Phase::Closed(reason);
                NegotiationEvent::Close(reason)
            }
        };
        (taken, event)
    }

    /// Returns the option that the next call of [`negotiate`](Self::negotiate) answers. The caller
    /// must first judge it, and put the verdict into the [`ExportTable`].
    pub fn export_query(&self) -> Option<&ExportQuery> {
        match &self.phase {
            Phase::Negotiation(negotiation, _) => negotiation.export_query.as_ref(),
            Phase::Transmission(..) | Phase::Closed(_) => None,
        }
    }

    /// Consumes client input during transmission. Returns the number of bytes consumed and the next
    /// event. Call it with the remaining input until it returns [`TransmissionEvent::NeedInput`],
    /// which means that all input was consumed. Never allocates.
    ///
    /// After a [`TransmissionEvent::Request`] with an [`Op::Write`](super::Op::Write), the next
    /// `len` bytes of the stream are the payload. The caller must read exactly those, first from
    /// the remaining input and then from the socket, before it calls this again.
    pub fn next_request(&mut self, input: &[u8]) -> (usize, TransmissionEvent) {
        match &mut self.phase {
            Phase::Transmission(transmission, _) => transmission.step(input),
            Phase::Negotiation(..) | Phase::Closed(_) => {
                (0, TransmissionEvent::Fatal(FatalReason::NotInTransmission))
            }
        }
    }

    /// Refuses the write that [`next_request`](Self::next_request) has just returned, with EPERM. The
    /// following calls discard its payload of `len` bytes, and then return the rejection.
    pub fn reject_write(&mut self, echo: Echo, len: u32, text: &'static str) {
        if let Phase::Transmission(transmission, _) = &mut self.phase {
            transmission.reject_write(echo, len, text);
        }
    }

    /// Returns the negotiated terms, or the defaults before transmission.
    pub fn terms(&self) -> Terms {
        match &self.phase {
            Phase::Transmission(transmission, _) => transmission.terms(),
            Phase::Negotiation(..) | Phase::Closed(_) => Terms::default(),
        }
    }

    /// Returns the selected export, or `None` before transmission.
    pub fn export(&self) -> Option<ExportIndex> {
        match &self.phase {
            Phase::Transmission(_, export) => Some(*export),
            Phase::Negotiation(..) | Phase::Closed(_) => None,
        }
    }
}

#[cfg(test)]
mod tests;
