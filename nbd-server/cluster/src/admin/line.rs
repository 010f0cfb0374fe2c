//! Splits a byte stream into lines of bounded length.

use super::LINE_BYTES_MAX;

/// The reason why no further line can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// There is no newline within [`LINE_BYTES_MAX`].
    #[error("a line is longer than {LINE_BYTES_MAX} bytes; send one JSON object per line")]
    TooLong,
}

/// Received bytes that have not been returned as lines yet.
#[derive(Debug, Default)]
pub struct LineBuffer {
    bytes: Vec<u8>,
    searched: usize,
}

impl LineBuffer {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next complete line without its newline, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// [`LineError::TooLong`] if the line exceeds [`LINE_BYTES_MAX`].
    pub fn next_line(&mut self) -> Result<Option<Vec<u8>>, LineError> {
        let newline = self.bytes[self.searched..]
            .iter()
            .position(|&byte| byte == b'\n');
        let Some(at) = newline.map(|at| self.searched + at) else {
            self.searched = self.bytes.len();
            return if self.bytes.len() < LINE_BYTES_MAX {
                Ok(None)
            } else {
                Err(LineError::TooLong)
            };
        };
        if at >= LINE_BYTES_MAX {
            return Err(LineError::TooLong);
        }
        let rest = self.bytes.split_off(at + 1);
        let mut line = std::mem::replace(&mut self.bytes, rest);
        line.pop();
        self.searched = 0;
        Ok(Some(line))
    }
}

/// The longest text or remedy, in bytes.
pub(super) const TEXT_BYTES_MAX: usize = 512;
/// The most JSON in one fact, in bytes. That is room for about 200 paths.
pub(crate) const FACT_BYTES_MAX: usize = 12 << 10;

/// Returns a text as one line of at most [`TEXT_BYTES_MAX`].
pub fn bounded_line(text: &str) -> String {
    let mut line = text.replace(char::is_control, " ");
    if line.len() > TEXT_BYTES_MAX {
        line.truncate(line.floor_char_boundary(TEXT_BYTES_MAX - 3));
        line.push_str("...");
    }
    line
}
