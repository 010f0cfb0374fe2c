//! Reproducible random choices for tests.

/// Returns the seed for a test's random choices: `TEST_SEED` from the environment, or 1.
#[must_use]
pub fn test_seed() -> u64 {
    std::env::var("TEST_SEED").map_or(1, |text| text.parse().expect("TEST_SEED is a number"))
}

/// A SplitMix64 generator (Steele, Lea and Flood, 2014).
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates a generator whose seed depends on all of `numbers`.
    #[must_use]
    pub fn from_numbers(numbers: &[u64]) -> Self {
        let mut rng = Self(0);
        for number in numbers {
            rng.0 = rng.next_u64() ^ number;
        }
        rng
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// Returns `true` with a probability of `eighths` / 8.
    pub fn in_eight(&mut self, eighths: u64) -> bool {
        self.below(8) < eighths
    }

    /// Fills `bytes` with random data.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        let (words, tail) = bytes.as_chunks_mut();
        for word in words {
            *word = self.next_u64().to_le_bytes();
        }
        tail.copy_from_slice(&self.next_u64().to_le_bytes()[..tail.len()]);
    }

    /// Returns 1 to `most` random bytes.
    pub fn bytes(&mut self, most: u64) -> Vec<u8> {
        let mut bytes = vec![0; 1 + self.below(most) as usize];
        self.fill(&mut bytes);
        bytes
    }
}
