//! The limits of a session, and the options that its negotiation settles.

/// The resource limits of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum data length of one option; a longer option ends the connection. This also bounds
    /// the input that a session buffers.
    pub option_bytes_max: u32,
    /// The maximum number of options per connection; one more ends the connection.
    pub options_max: u32,
    /// The maximum payload of a rejected WRITE that is read and discarded so that the error can be
    /// sent. A longer payload ends the connection. The effective limit is never below the largest
    /// valid payload.
    pub skip_bytes_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            option_bytes_max: 64 << 10,
            options_max: 256,
            skip_bytes_max: 64 << 20,
        }
    }
}

/// The negotiated format of requests and replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Headers {
    /// Compact requests, simple replies.
    #[default]
    Simple,
    /// Compact requests, replies made of chunks.
    Structured,
    /// Requests with 64-bit lengths, replies made of chunks.
    Extended,
}

impl Headers {
    /// Whether replies are made of chunks.
    pub fn has_chunks(self) -> bool {
        self != Self::Simple
    }
}

/// The negotiated settings of the transmission phase, apart from the export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The format of requests and replies.
    pub headers: Headers,
    /// Whether the client may query `base:allocation`.
    pub allocation: bool,
    /// Whether the export was announced as read-only.
    pub read_only: bool,
}
