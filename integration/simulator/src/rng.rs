//! The simulator's own random numbers, so that a seed gives the same run everywhere. The generator
//! is SplitMix64 (Steele, Lea and Flood, 2014).

pub(crate) struct Rng(u64);

impl Rng {
    /// Returns the named stream of a seed. Drawing from one stream does not shift any other.
    pub(crate) fn stream(seed: u64, name: &str) -> Self {
        let mut rng = Self(seed);
        for byte in name.bytes() {
            rng.0 = rng.next() ^ u64::from(byte);
        }
        Self(rng.next())
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number below `n`.
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }

    /// Returns a number in `low..=high`.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// Returns true with a probability of `percent` percent.
    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns an index below `n`.
    pub(crate) fn index(&mut self, n: usize) -> usize {
        usize::try_from(self.below(n as u64)).expect("below a usize")
    }

    /// Returns a random element.
    pub(crate) fn pick<T: Copy>(&mut self, things: &[T]) -> T {
        things[self.index(things.len())]
    }
}

/// One stream for each part of the model. Each kind of fault has a further stream of its own.
pub(crate) struct Streams {
    /// The delays before turns.
    pub(crate) turns: Rng,
    /// The durations of disk operations, and the results of torn writes.
    pub(crate) disks: Rng,
    /// The delays of frames and of connection events.
    pub(crate) net: Rng,
    /// The offsets and drifts of clocks.
    pub(crate) clocks: Rng,
    /// The incarnations and the random seeds that nodes receive.
    pub(crate) identity: Rng,
    /// The contents of garbled frames.
    pub(crate) garbage: Rng,
    /// The requests of clients.
    pub(crate) clients: Rng,
    /// The order of the nodes in each config.
    pub(crate) numbers: Rng,
    /// The behaviour and the requests of the owners of write leases.
    pub(crate) owners: Rng,
    /// The course of restarts under a reservation.
    pub(crate) restarts: Rng,
    /// The points and blocks that are checked.
    pub(crate) points: Rng,
}

impl Streams {
    pub(crate) fn new(seed: u64) -> Self {
        let stream = |name| Rng::stream(seed, name);
        Self {
            turns: stream("turns"),
            disks: stream("disks"),
            net: stream("net"),
            clocks: stream("clocks"),
            identity: stream("identity"),
            garbage: stream("garbage"),
            clients: stream("clients"),
            numbers: stream("numbers"),
            owners: stream("owners"),
            restarts: stream("restarts"),
            points: stream("points"),
        }
    }
}
