//! Checksums that are stored inside the block that they cover.

use crate::layout::Place;
use crate::store::sums::is_zero;
use crate::types::BLOCK_BYTES;

/// The bytes that the header of a small batch uses. The rest of its block is zeroes.
pub(crate) const SHORT_BYTES: usize = 256;

/// The polynomial of CRC-32. As in all values here, the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0xedb8_8320;

/// For each bit of a CRC's state, what the zeroes after [`SHORT_BYTES`] turn it into. Zeroes only
/// multiply the state by a power of x, so a table can replace reading them.
const AFTER_ZEROES: [u32; 32] = {
    let (mut table, mut power) = ([0; 32], 1 << 31);
    let zero_bits = 8 * (BLOCK_BYTES - SHORT_BYTES);
    let mut exponent = 0;
    while exponent < zero_bits + 32 {
        if exponent >= zero_bits {
            table[31 - (exponent - zero_bits)] = power;
        }
        power = (power >> 1) ^ ((power & 1) * POLYNOMIAL);
        exponent += 1;
    }
    table
};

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

    /// Like [`Self::write`], for a block that has only zeroes after its first [`SHORT_BYTES`].
    pub(crate) fn write_short(&self, block: &mut [u8]) -> u32 {
        assert_eq!(block.len(), BLOCK_BYTES);
        let checksum = with_zeroes(self.write(&mut block[..SHORT_BYTES]));
        self.checksum_at.put(&checksum, block);
        checksum
    }

    /// Checks the magic number, the checksum and the version. `bytes` must be exactly the sealed
    /// range.
    pub(crate) fn check(&self, bytes: &[u8]) -> Result<(), SealError> {
        if Self::MAGIC_AT.get(bytes) != Some(self.magic) {
            return Err(SealError::Magic);
        }
        let checksum: Option<u32> = self.checksum_at.get(bytes);
        // Most batch headers are short, and a test for zeroes costs less than their CRC.
        let computed = if bytes.len() == BLOCK_BYTES && is_zero(&bytes[SHORT_BYTES..]) {
            with_zeroes(with_field_at(&bytes[..SHORT_BYTES], self.checksum_at))
        } else {
            with_field_at(bytes, self.checksum_at)
        };
        if checksum != Some(computed) {
            return Err(SealError::Checksum);
        }
        match Self::VERSION_AT.get(bytes) {
            Some(version) if version != self.version => Err(SealError::Version(version)),
            _ => Ok(()),
        }
    }
}

/// Extends the CRC of [`SHORT_BYTES`] to that of a block whose other bytes are zeroes.
fn with_zeroes(crc: u32) -> u32 {
    let terms = (0..32).map(|bit| AFTER_ZEROES[bit] & ((!crc >> bit) & 1).wrapping_neg());
    !terms.fold(0, |sum, term| sum ^ term)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_block_gets_the_checksum_of_all_its_bytes() {
        let seal = Seal {
            magic: 7,
            version: 1,
            checksum_at: 124,
        };
        for seed in 0..100 {
            let mut short = [0; BLOCK_BYTES];
            for (at, byte) in (0..).zip(&mut short[..SHORT_BYTES]) {
                *byte = mix((seed << 16) + at).to_le_bytes()[0];
            }
            let mut whole = short;
            assert_eq!(seal.write_short(&mut short), seal.write(&mut whole));
            assert_eq!(short, whole);
            assert_eq!(seal.check(&whole), Ok(()));
            whole[10 + usize::try_from(seed).unwrap() * 41] ^= 1;
            assert_eq!(seal.check(&whole), Err(SealError::Checksum));
        }
    }
}
