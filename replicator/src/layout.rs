//! The byte layout of values in files and frames.
//!
//! A [`layout!`] gives the offset of each field of a struct, like the tables in
//! `docs/internals/format.md`, and generates both the encoder and the decoder. All integers are
//! little-endian. Bytes that belong to no field are written as zero, and ignored when read.
//!
//! Decoding accepts any input and never panics. It returns `None` for values that no node can have
//! written.

use arrayvec::ArrayVec;

use crate::types::*;

/// A value that can be encoded in files and frames.
pub(crate) trait Field: Sized {
    /// The encoded size in bytes, without any trailing list.
    const BYTES: usize;

    /// Encodes the value at the start of `out`, which must be zeroed there.
    fn write(&self, out: &mut [u8]);

    /// Decodes a value from the start of `bytes`. Returns `None` if the encoding is invalid.
    fn read(bytes: &[u8]) -> Option<Self>;

    /// Returns the encoded size in bytes, including any trailing list.
    fn bytes(&self) -> usize {
        Self::BYTES
    }
}

/// The location and encoding of a value within a struct. For a plain [`Field`], the place is just
/// its offset, a `usize`.
pub(crate) trait Place<T> {
    /// Encodes the value into `out`, which holds the entire struct.
    fn put(&self, value: &T, out: &mut [u8]);

    /// Decodes the value from `bytes`, which hold the entire struct. Returns `None` if it is
    /// invalid.
    fn get(&self, bytes: &[u8]) -> Option<T>;
}

impl<T: Field> Place<T> for usize {
    fn put(&self, value: &T, out: &mut [u8]) {
        value.write(&mut out[*self..]);
    }

    fn get(&self, bytes: &[u8]) -> Option<T> {
        T::read(bytes.get(*self..)?)
    }
}

/// A one-bit flag: the offset of its byte, and its mask.
#[derive(Clone, Copy)]
pub(crate) struct Flag(pub(crate) usize, pub(crate) u8);

impl Place<bool> for Flag {
    fn put(&self, value: &bool, out: &mut [u8]) {
        if *value {
            out[self.0] |= self.1;
        }
    }

    fn get(&self, bytes: &[u8]) -> Option<bool> {
        Some(bytes.get(self.0)? & self.1 != 0)
    }
}

/// An optional value that is present if a flag is set.
pub(crate) struct Flagged<P>(pub(crate) Flag, pub(crate) P);

impl<T, P: Place<T>> Place<Option<T>> for Flagged<P> {
    fn put(&self, value: &Option<T>, out: &mut [u8]) {
        self.0.put(&value.is_some(), out);
        if let Some(value) = value {
            self.1.put(value, out);
        }
    }

    fn get(&self, bytes: &[u8]) -> Option<Option<T>> {
        Some(match self.0.get(bytes)? {
            true => Some(self.1.get(bytes)?),
            false => None,
        })
    }
}

/// A list, with a two-byte length at `length_at` and consecutive items from `items_at`.
pub(crate) struct List {
    pub(crate) length_at: usize,
    pub(crate) items_at: usize,
}

impl<T: Field, const MAX: usize> Place<ArrayVec<T, MAX>> for List {
    fn put(&self, list: &ArrayVec<T, MAX>, out: &mut [u8]) {
        let length = u16::try_from(list.len()).expect("a list has fewer than 2^16 items");
        self.length_at.put(&length, out);
        write_items(list, &mut out[self.items_at..]);
    }

    fn get(&self, bytes: &[u8]) -> Option<ArrayVec<T, MAX>> {
        let length: u16 = self.length_at.get(bytes)?;
        let length = Some(usize::from(length)).filter(|length| *length <= MAX)?;
        let items = bytes.get(self.items_at..)?.get(..length * T::BYTES)?;
        items.chunks_exact(T::BYTES).map(T::read).collect()
    }
}

/// An optional value at an offset. It decodes as `None` if the predicate holds for the stored
/// value.
pub(crate) struct Unless<T>(pub(crate) usize, pub(crate) fn(&T) -> bool);

impl<T: Field> Place<Option<T>> for Unless<T> {
    fn put(&self, value: &Option<T>, out: &mut [u8]) {
        if let Some(value) = value {
            self.0.put(value, out);
        }
    }

    fn get(&self, bytes: &[u8]) -> Option<Option<T>> {
        let value = self.0.get(bytes)?;
        Some(Some(value).filter(|value| !self.1(value)))
    }
}

/// An optional value at the end of a frame's body, which is present if the body is long enough. The
/// function gives its offset from the fields that are written before it.
pub(crate) struct Trailing(pub(crate) fn(&[u8]) -> Option<usize>);

impl<T: Field> Place<Option<T>> for Trailing {
    fn put(&self, value: &Option<T>, out: &mut [u8]) {
        if let Some(value) = value {
            let at = self.0(out).expect("the earlier fields are written");
            out[at..][..T::BYTES].fill(0);
            at.put(value, out);
        }
    }

    fn get(&self, bytes: &[u8]) -> Option<Option<T>> {
        match bytes.get(self.0(bytes)?..) {
            Some(rest) if rest.len() >= T::BYTES => T::read(rest).map(Some),
            _ => Some(None),
        }
    }
}

/// An optional value from this offset to the end of a frame's body. Values of different sizes can
/// share the offset, because each is present only if it fills the rest of the body exactly.
pub(crate) struct Last(pub(crate) usize);

impl<T: Field> Place<Option<T>> for Last {
    fn put(&self, value: &Option<T>, out: &mut [u8]) {
        if let Some(value) = value {
            out[self.0..][..T::BYTES].fill(0);
            self.0.put(value, out);
        }
    }

    fn get(&self, bytes: &[u8]) -> Option<Option<T>> {
        match bytes.get(self.0..) {
            Some(rest) if rest.len() == T::BYTES => T::read(rest).map(Some),
            _ => Some(None),
        }
    }
}

/// A value that is stored as another type: the offset, the conversion for encoding, and the
/// conversion for decoding.
pub(crate) struct As<T, F>(
    pub(crate) usize,
    pub(crate) fn(&T) -> F,
    pub(crate) fn(F) -> Option<T>,
);

impl<T, F: Field> Place<T> for As<T, F> {
    fn put(&self, value: &T, out: &mut [u8]) {
        self.0.put(&self.1(value), out);
    }

    fn get(&self, bytes: &[u8]) -> Option<T> {
        self.0.get(bytes).and_then(self.2)
    }
}

macro_rules! integers {
    ($($type:ty),+) => {$(
        impl Field for $type {
            const BYTES: usize = size_of::<Self>();

            fn write(&self, out: &mut [u8]) {
                out[..Self::BYTES].copy_from_slice(&self.to_le_bytes());
            }

            fn read(bytes: &[u8]) -> Option<Self> {
                Some(Self::from_le_bytes(*bytes.first_chunk()?))
            }
        }
    )+};
}
integers!(u8, u16, u32, u64, u128);

/// 1 decodes as `true`, and every other value as `false`.
impl Field for bool {
    const BYTES: usize = 1;

    fn write(&self, out: &mut [u8]) {
        out[0] = u8::from(*self);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Some(*bytes.first()? == 1)
    }
}

/// Implements [`Field`] for newtypes. Each entry has a function that validates and wraps the inner
/// value.
macro_rules! newtypes {
    ($($type:ident: $read:expr),+ $(,)?) => {$(
        impl $crate::layout::Field for $type {
            const BYTES: usize = size_of::<Self>();

            fn write(&self, out: &mut [u8]) {
                $crate::layout::Field::write(&self.0, out);
            }

            fn read(bytes: &[u8]) -> Option<Self> {
                $read($crate::layout::Field::read(bytes)?)
            }
        }
    )+};
}
newtypes! {
    Seq: Self::checked,
    Epoch: Self::checked,
    VolumeId: |n| Some(Self(n)),
    Incarnation: |n| Some(Self(n)),
    ResourceUuid: |n| Some(Self(n)),
    HistoryId: |n| Some(Self(n)),
}

/// The encoding of `None` in place of a node number.
const NO_NODE: u8 = 0xff;

impl Field for Option<NodeId> {
    const BYTES: usize = 1;

    fn write(&self, out: &mut [u8]) {
        out[0] = self.map_or(NO_NODE, |node| node.0);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        match *bytes.first()? {
            NO_NODE => Some(None),
            n => (usize::from(n) < NODES_MAX).then_some(Some(NodeId(n))),
        }
    }
}

impl<T: Field, const N: usize> Field for [T; N] {
    const BYTES: usize = N * T::BYTES;

    fn write(&self, out: &mut [u8]) {
        write_items(self, out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let items = bytes.get(..Self::BYTES)?.chunks_exact(T::BYTES);
        let items: ArrayVec<T, N> = items.map(T::read).collect::<Option<_>>()?;
        items.into_inner().ok()
    }
}

impl<T: Field> Field for Box<T> {
    const BYTES: usize = T::BYTES;

    fn write(&self, out: &mut [u8]) {
        (**self).write(out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        T::read(bytes).map(Self::new)
    }

    fn bytes(&self) -> usize {
        (**self).bytes()
    }
}

/// Implements [`Field`] for a struct, given its size and the place of each field: `layout!(Fence:
/// 96 { token: 0, epoch: 8, incarnation: 16, marks: 32 })`.
///
/// Two optional suffixes may follow:
///
/// - `then groups` names the trailing lists and options, which add to the size.
/// - `if is_valid` names a method that validates the decoded struct.
macro_rules! layout {
    (
        $type:ident: $bytes:literal { $($field:ident: $place:expr),+ $(,)? }
        $(then $($tail:ident),+)? $(if $is_valid:ident)?
    ) => {
        impl $crate::layout::Field for $type {
            const BYTES: usize = $bytes;

            fn write(&self, out: &mut [u8]) {
                $($crate::layout::Place::put(&$place, &self.$field, out);)+
            }

            fn read(bytes: &[u8]) -> Option<Self> {
                let value = Self {
                    $($field: $crate::layout::Place::get(&$place, bytes)?,)+
                };
                $(if !value.$is_valid() {
                    return None;
                })?
                Some(value)
            }

            $(fn bytes(&self) -> usize {
                Self::BYTES $(+ $crate::layout::items_bytes(self.$tail.as_slice()))+
            })?
        }
    };
}
layout!(RecordId: 16 { epoch: 0, seq: 8 });

/// Encodes the items of a list consecutively.
pub(crate) fn write_items<T: Field>(items: &[T], out: &mut [u8]) {
    let out = out[..items_bytes(items)].chunks_exact_mut(T::BYTES);
    for (item, out) in items.iter().zip(out) {
        item.write(out);
    }
}

/// Returns the encoded size of a list's items, in bytes.
pub(crate) fn items_bytes<T: Field>(list: &[T]) -> usize {
    list.len() * T::BYTES
}
