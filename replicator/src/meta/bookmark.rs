//! The two labels that the log gives to points: the time of day, and a bookmark's name.

use std::fmt;
use std::str::FromStr;

use arrayvec::ArrayString;

use crate::layout::Field;
use crate::types::NUMBER_MAX;

/// The longest name of a bookmark, in bytes of UTF-8.
pub const BOOKMARK_BYTES_MAX: usize = 200;

/// A time of day in milliseconds since 1970. It may jump, so it never orders records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct UnixMs(pub u64);

newtypes! { UnixMs: |ms| (ms <= NUMBER_MAX).then_some(Self(ms)) }

/// The name that an operator gave to a point: one line of text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bookmark(ArrayString<BOOKMARK_BYTES_MAX>);

/// The text cannot be a [`Bookmark`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a mark's name must have 1 to {BOOKMARK_BYTES_MAX} bytes, and no control characters")]
pub struct BadBookmark;

impl Bookmark {
    /// Returns the name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Bookmark {
    type Err = BadBookmark;

    fn from_str(text: &str) -> Result<Self, BadBookmark> {
        if text.is_empty() || text.contains(char::is_control) {
            return Err(BadBookmark);
        }
        ArrayString::from(text).map(Self).map_err(|_| BadBookmark)
    }
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A length byte, then the text. The length 0 means `None`.
impl Field for Option<Bookmark> {
    const BYTES: usize = 1 + BOOKMARK_BYTES_MAX;

    fn write(&self, out: &mut [u8]) {
        let text = self.as_ref().map_or("", Bookmark::as_str);
        out[0] = u8::try_from(text.len()).expect("a name has at most 200 bytes");
        out[1..][..text.len()].copy_from_slice(text.as_bytes());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (&length, rest) = bytes.split_first()?;
        match std::str::from_utf8(rest.get(..usize::from(length))?).ok()? {
            "" => Some(None),
            text => text.parse().ok().map(Some),
        }
    }
}
