//! An encrypted connection with its buffers, without I/O.

use super::records::{HEADER_BYTES, OVERHEAD_BYTES, PAYLOAD_BYTES_MAX, RecordError, Records};

/// An encrypted connection.
#[derive(Debug)]
pub struct Channel {
    records: Records,
    /// The received part of the next record.
    sealed: Vec<u8>,
    /// Decrypted bytes that have not been read yet.
    opened: Vec<u8>,
    /// Whether the peer has sent close_notify.
    closed: bool,
}

impl Channel {
    /// Consumes received bytes and decrypts all complete records.
    ///
    /// # Errors
    /// Any error ends the connection. The data that was decrypted before it can still be read.
    pub fn arrived(&mut self, bytes: &[u8]) -> Result<(), RecordError> {
        if self.closed {
            return Err(RecordError::Closed);
        }
        self.sealed.extend_from_slice(bytes);
        let mut from = 0;
        let end = loop {
            match self.records.open(&mut self.sealed[from..], 0) {
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
                Ok(Some(record)) => {
                    let payload = from..from + record.payload_bytes;
                    self.opened.extend_from_slice(&self.sealed[payload]);
                    from += record.record_bytes;
                }
            }
        };
        self.closed = end == Err(RecordError::Closed);
        // A record can be decrypted only once, and input after close_notify is ignored.
        let done = if self.closed { self.sealed.len() } else { from };
        self.sealed.drain(..done);
        end
    }

    /// Removes and returns up to `max` decrypted bytes.
    pub fn take(&mut self, max: usize) -> Vec<u8> {
        let rest = self.opened.split_off(max.min(self.opened.len()));
        std::mem::replace(&mut self.opened, rest)
    }

    /// Encrypts `bytes` and returns the records to send.
    ///
    /// # Errors
    /// Fails if a due key update fails. Nothing more can be sent then.
    pub fn seal(&mut self, bytes: &[u8]) -> Result<Vec<u8>, RecordError> {
        let mut out = Vec::new();
        for piece in bytes.chunks(PAYLOAD_BYTES_MAX) {
            let start = out.len();
            out.resize(start + 2 * OVERHEAD_BYTES + HEADER_BYTES + piece.len(), 0);
            let renewed = start + self.records.renew(&mut out[start..])?;
            out[renewed + HEADER_BYTES..][..piece.len()].copy_from_slice(piece);
            let sealed = self.records.seal(&mut out[renewed..], piece.len());
            out.truncate(renewed + sealed);
        }
        Ok(out)
    }

    /// See [`Records::renew_after`].
    #[cfg(test)]
    pub(crate) fn renew_after(&mut self, records: u64) {
        self.records.renew_after(records);
    }

    /// See [`Records::ask_for_key`].
    #[cfg(test)]
    pub(crate) fn ask_for_key(&mut self) -> Vec<u8> {
        self.records.ask_for_key()
    }

    /// Whether the peer has sent close_notify.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// See [`Records::close`].
    pub fn close(&mut self) -> Vec<u8> {
        self.records.close()
    }

    /// Assembles a channel from the parts that [`Self::into_parts`] lists.
    pub fn from_parts(records: Records, opened: Vec<u8>, sealed: Vec<u8>) -> Self {
        Self {
            records,
            sealed,
            opened,
            closed: false,
        }
    }

    /// Returns the record layer, the unread decrypted bytes, and the received part of the next
    /// record.
    pub fn into_parts(self) -> (Records, Vec<u8>, Vec<u8>) {
        (self.records, self.opened, self.sealed)
    }
}

#[cfg(test)]
pub(crate) mod tests;
