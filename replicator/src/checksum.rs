//! Checksums that are stored inside the block that they cover.

use crate::layout::Place;

/// The framing that the on-disk structures share: a magic number (8 bytes), then a format version
/// (2 bytes), and a checksum at `checksum_at`.
pub(crate) struct Seal {
    pub(crate) magic: u64,
    pub(crate) version: u16,
    pub(crate) checksum_at: usize,
}

/// Why bytes fail [`Seal::check`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SealError {
    Magic,
    Checksum,
    /// The magic number and the checksum are valid, but the format version differs.
    Version(u16),
}

impl Seal {
    const MAGIC_AT: usize = 0;
    const VERSION_AT: usize = 8;

    /// Writes the magic number, the version and the checksum, and returns the checksum. All other
    /// fields must already be written.
    pub(crate) fn write(&self, bytes: &mut [u8]) -> u32 {
        Self::MAGIC_AT.put(&self.magic, bytes);
        Self::VERSION_AT.put(&self.version, bytes);
        let checksum = with_field_at(bytes, self.checksum_at);
        self.checksum_at.put(&checksum, bytes);
        checksum
    }

    /// Checks the magic number, the checksum and the version. `bytes` must be exactly the sealed
    /// range.
    pub(crate) fn check(&self, bytes: &[u8]) -> Result<(), SealError> {
        if Self::MAGIC_AT.get(bytes) != Some(self.magic) {
            return Err(SealError::Magic);
        }
        let checksum: Option<u32> = self.checksum_at.get(bytes);
        if checksum.is_none_or(|checksum| checksum != with_field_at(bytes, self.checksum_at)) {
            return Err(SealError::Checksum);
        }
        match Self::VERSION_AT.get(bytes) {
            Some(version) if version != self.version => Err(SealError::Version(version)),
            _ => Ok(()),
        }
    }
}

/// Returns the CRC of a block, treating the checksum field (four bytes at offset `at`) as zeroes.
#[must_use]
pub(crate) fn with_field_at(block: &[u8], at: usize) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&block[..at]);
    hasher.update(&[0; 4]);
    hasher.update(&block[at + 4..]);
    hasher.finalize()
}

/// The finaliser of SplitMix64 (Steele, Lea and Flood, 2014).
pub(crate) fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
