//! A model of the contents that each byte of a volume may legally have.
//!
//! Each write has a [`Stamp`]. A byte's value is computed from the stamp and the byte's offset, so
//! the written data need not be stored. For every range of a volume, the oracle keeps the set of
//! legal contents. The set usually has one element. It has more in three cases:
//!
//! - Writes are in flight.
//! - A connection broke with unanswered writes. Each block of such a write may or may not have been
//!   written.
//! - Two writes to the same range overlapped in time. Either may have been applied last.
//!
//! A write's content leaves the set when a later write is *acknowledged*. "Later" means *issued
//! after* the first write was answered or abandoned. So it is a [`Loss`] if an acknowledged write
//! cannot be read back, or if overwritten data reappears.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

/// The device's atomic write unit. Within one block, an unanswered write is applied completely or
/// not at all.
pub const BLOCK_BYTES: u64 = 4096;

/// Identifies one write, and determines its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Stamp {
    /// The stream that the write belongs to.
    pub stream: u32,
    /// The write's number within the stream.
    pub counter: u64,
}

impl Stamp {
    /// Fills `out` with this write's data for the volume range `offset..offset + out.len()`.
    pub fn fill(self, offset: u64, out: &mut [u8]) {
        let key = mix(self.counter ^ (u64::from(self.stream) << 40));
        let (mut index, skip) = (offset / 8, (offset % 8) as usize);
        let (head, rest) = out.split_at_mut(out.len().min(8 - skip));
        head.copy_from_slice(&word(key, index)[skip..][..head.len()]);
        let (words, tail) = rest.as_chunks_mut();
        // The tests run this unoptimized, where an iterator would cost more than the work.
        let (mut at, count) = (0, words.len());
        while at < count {
            index += 1;
            words[at] = word(key, index);
            at += 1;
        }
        tail.copy_from_slice(&word(key, index + 1)[..tail.len()]);
    }

    /// Whether `data`, read at `offset`, equals this write's data.
    #[must_use]
    pub fn matches(self, offset: u64, data: &[u8]) -> bool {
        let mut expected = [0; BLOCK_BYTES as usize];
        let offsets = (offset..).step_by(expected.len());
        data.chunks(expected.len()).zip(offsets).all(|(chunk, at)| {
            let expected = &mut expected[..chunk.len()];
            self.fill(at, expected);
            chunk == expected
        })
    }
}

/// The content of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// Zeroes: never written, trimmed, or written as zeroes.
    Zeroes,
    /// The bytes of a write.
    Written(Stamp),
}

impl Content {
    fn matches(self, offset: u64, data: &[u8]) -> bool {
        match self {
            Content::Zeroes => is_zero(data),
            Content::Written(stamp) => stamp.matches(offset, data),
        }
    }
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Content::Zeroes => f.write_str("zeroes"),
            Content::Written(stamp) => write!(f, "write {}/{}", stamp.stream, stamp.counter),
        }
    }
}

/// Identifies a write from [`Oracle::begin`] until it is acknowledged or abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteId(u64);

/// A point in the oracle's logical time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(u64);

/// A range that holds none of its legal contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The offset of the range's first byte.
    pub offset: u64,
    /// The length of the range in bytes.
    pub length: u64,
    /// The contents that would have been correct.
    pub legal: Vec<Content>,
    /// The actual content, as far as it can be identified.
    pub found: Found,
}

/// The actual content of a lost range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// The range holds only zeroes.
    Zeroes,
    /// The range holds stale data: the content from before the newest acknowledged write.
    Stale(Content),
    /// The range holds unrecognised data, which begins with these eight bytes.
    Other([u8; 8]),
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes at {}: should be ", self.length, self.offset)?;
        for (i, content) in self.legal.iter().enumerate() {
            write!(f, "{}{content}", if i == 0 { "" } else { " or " })?;
        }
        match self.found {
            Found::Zeroes => f.write_str(", are zeroes"),
            Found::Stale(content) => write!(f, ", are the overwritten {content}"),
            Found::Other(bytes) => write!(f, ", begin with {bytes:02x?}"),
        }
    }
}

#[derive(Clone, Debug)]
struct Candidate {
    content: Content,
    issued: u64,
    /// The time at which the write was answered or abandoned. `None` while it is in flight.
    resolved: Option<u64>,
    /// Whether the write is known to have taken effect, because it was acknowledged or read back.
    certain: bool,
}

#[derive(Clone, Debug)]
struct Extent {
    end: u64,
    candidates: Vec<Candidate>,
    /// The content that the last acknowledged write replaced. Used only to identify stale data.
    replaced: Option<Content>,
}

/// The model of one volume, which initially contains only zeroes.
#[derive(Clone, Debug)]
pub struct Oracle {
    size: u64,
    now: u64,
    /// The ranges that have been written, by start offset. All other ranges contain zeroes.
    extents: BTreeMap<u64, Extent>,
}

impl Oracle {
    /// Creates the model of a zeroed volume of `size` bytes.
    #[must_use]
    pub fn new(size: u64) -> Self {
        Self {
            size,
            now: 0,
            extents: BTreeMap::new(),
        }
    }

    /// The volume's size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Records a write that is about to be sent.
    pub fn begin(&mut self, range: Range<u64>, content: Content) -> WriteId {
        assert!(
            range.start < range.end && range.end <= self.size,
            "a write outside the volume"
        );
        self.now += 1;
        self.cover(&range);
        for (_, extent) in self.extents.range_mut(range) {
            extent.candidates.push(Candidate {
                content,
                issued: self.now,
                resolved: None,
                certain: false,
            });
        }
        WriteId(self.now)
    }

    /// Records that a write was acknowledged. Its data must be readable from now on.
    pub fn acknowledge(&mut self, range: Range<u64>, id: WriteId) {
        self.resolve(range, id, true);
    }

    /// Abandons a write that failed or will get no reply. It may or may not have taken effect.
    pub fn give_up(&mut self, range: Range<u64>, id: WriteId) {
        self.resolve(range, id, false);
    }

    /// Abandons every write that is still in flight.
    pub fn give_up_all(&mut self) {
        self.now += 1;
        let now = self.now;
        for extent in self.extents.values_mut() {
            for candidate in &mut extent.candidates {
                candidate.resolved.get_or_insert(now);
            }
        }
    }

    /// Returns the current logical time. Call this before sending a read, and pass the result to
    /// [`Self::check_since`].
    #[must_use]
    pub fn now(&self) -> Instant {
        Instant(self.now)
    }

    /// Checks data that was read while no write was in flight, and returns the losses. Where
    /// several contents were legal, only the content that was read remains legal.
    pub fn settle(&mut self, offset: u64, data: &[u8]) -> Vec<Loss> {
        self.settle_if(offset, data, |_| true)
    }

    /// Checks the data of a read that was sent at `since`, while writes may have been in flight.
    /// Skips ranges with a concurrent write. Returns the losses and the number of bytes checked.
    pub fn check_since(&mut self, since: Instant, offset: u64, data: &[u8]) -> (Vec<Loss>, u64) {
        let mut checked = data.len() as u64;
        let end = offset + checked;
        let is_over =
            |c: &Candidate| c.issued <= since.0 && c.resolved.is_some_and(|at| at <= since.0);
        let is_quiet = |extent: &Extent| extent.candidates.iter().all(is_over);
        let losses = self.settle_if(offset, data, is_quiet);
        for (start, extent) in self.overlapping(offset..end) {
            if !is_quiet(extent) {
                checked -= extent.end.min(end) - start.max(offset);
            }
        }
        (losses, checked)
    }

    /// Returns the number of ranges that have more than one legal content.
    #[must_use]
    pub fn undecided(&self) -> usize {
        self.extents
            .values()
            .filter(|extent| extent.candidates.len() > 1)
            .count()
    }

    fn resolve(&mut self, range: Range<u64>, id: WriteId, certain: bool) {
        self.now += 1;
        let now = self.now;
        for (_, extent) in self.extents.range_mut(range) {
            // A read may already have ruled out an abandoned write and removed its candidate.
            let Some(own) = extent.candidates.iter_mut().find(|c| c.issued == id.0) else {
                continue;
            };
            own.resolved = Some(now);
            own.certain |= certain;
            if certain {
                let replaced = &mut extent.replaced;
                extent.candidates.retain(|c| {
                    let stays = c.resolved.is_none_or(|resolved| resolved >= id.0);
                    if !stays {
                        *replaced = Some(c.content);
                    }
                    stays
                });
            }
        }
    }

    fn settle_if(
        &mut self,
        offset: u64,
        data: &[u8],
        wanted: impl Fn(&Extent) -> bool,
    ) -> Vec<Loss> {
        let end = offset + data.len() as u64;
        assert!(end <= self.size, "a read outside the volume");
        let bytes = |from: u64, to: u64| &data[(from - offset) as usize..(to - offset) as usize];
        let mut losses = Vec::new();
        let mut narrowed: Vec<(Range<u64>, Content)> = Vec::new();
        let mut at = offset;
        for (start, extent) in self.overlapping(offset..end) {
            let from = start.max(offset);
            let to = extent.end.min(end);
            check_gap(at, bytes(at, from), &mut losses);
            at = to;
            if !wanted(extent) {
                continue;
            }
            // Only a range with several candidates may hold a different content in each block.
            let step = if extent.candidates.len() > 1 {
                BLOCK_BYTES
            } else {
                u64::MAX
            };
            let mut piece = from;
            while piece < to {
                let piece_end = piece.saturating_add(step - piece % step).min(to);
                let here = bytes(piece, piece_end);
                match extent
                    .candidates
                    .iter()
                    .find(|c| c.content.matches(piece, here))
                {
                    Some(found) if extent.candidates.len() > 1 => {
                        narrowed.push((piece..piece_end, found.content));
                    }
                    Some(_) => {}
                    None => losses.push(Loss {
                        offset: piece,
                        length: piece_end - piece,
                        legal: extent.candidates.iter().map(|c| c.content).collect(),
                        found: extent.identify(piece, here),
                    }),
                }
                piece = piece_end;
            }
        }
        check_gap(at, bytes(at, end), &mut losses);
        for (range, content) in narrowed {
            self.narrow(range, content);
        }
        losses
    }

    fn narrow(&mut self, range: Range<u64>, content: Content) {
        self.cover(&range);
        for (_, extent) in self.extents.range_mut(range) {
            if let Some(index) = extent.candidates.iter().position(|c| c.content == content) {
                let mut only = extent.candidates.swap_remove(index);
                only.certain = true;
                extent.candidates = vec![only];
            }
        }
    }

    fn overlapping(&self, range: Range<u64>) -> impl Iterator<Item = (u64, &Extent)> {
        let first = self
            .extents
            .range(..range.start)
            .next_back()
            .filter(move |(_, extent)| extent.end > range.start);
        first
            .into_iter()
            .chain(self.extents.range(range))
            .map(|(start, extent)| (*start, extent))
    }

    /// Splits and adds extents so that they cover exactly `range`, without gaps.
    fn cover(&mut self, range: &Range<u64>) {
        self.split(range.start);
        self.split(range.end);
        let mut gaps = Vec::new();
        let mut at = range.start;
        for (start, extent) in self.extents.range(range.clone()) {
            if at < *start {
                gaps.push(at..*start);
            }
            at = extent.end;
        }
        if at < range.end {
            gaps.push(at..range.end);
        }
        for gap in gaps {
            let zeroes = Candidate {
                content: Content::Zeroes,
                issued: 0,
                resolved: Some(0),
                certain: true,
            };
            self.extents.insert(
                gap.start,
                Extent {
                    end: gap.end,
                    candidates: vec![zeroes],
                    replaced: None,
                },
            );
        }
    }

    fn split(&mut self, at: u64) {
        let Some((_, extent)) = self.extents.range_mut(..at).next_back() else {
            return;
        };
        if extent.end > at {
            let upper = extent.clone();
            extent.end = at;
            self.extents.insert(at, upper);
        }
    }
}

impl Extent {
    fn identify(&self, offset: u64, data: &[u8]) -> Found {
        if let Some(replaced) = self.replaced
            && replaced.matches(offset, data)
        {
            return Found::Stale(replaced);
        }
        if is_zero(data) {
            return Found::Zeroes;
        }
        unrecognised(data)
    }
}

fn unrecognised(data: &[u8]) -> Found {
    Found::Other(std::array::from_fn(|at| data.get(at).copied().unwrap_or(0)))
}

fn check_gap(offset: u64, data: &[u8], losses: &mut Vec<Loss>) {
    if !is_zero(data) {
        losses.push(Loss {
            offset,
            length: data.len() as u64,
            legal: vec![Content::Zeroes],
            found: unrecognised(data),
        });
    }
}

/// Whether all of `data` is zero. Compares large chunks, so it is fast even in unoptimized builds.
#[must_use]
pub fn is_zero(data: &[u8]) -> bool {
    static ZEROES: [u8; 65536] = [0; 65536];
    data.chunks(ZEROES.len())
        .all(|chunk| chunk == &ZEROES[..chunk.len()])
}

fn word(key: u64, index: u64) -> [u8; 8] {
    (mix(key.wrapping_add(index.wrapping_mul(0x9e37_79b9_7f4a_7c15))) | 1).to_le_bytes()
}

/// The finaliser of splitmix64.
pub(crate) fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests;
