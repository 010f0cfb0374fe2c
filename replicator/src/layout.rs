//! How values lie in the bytes of files and frames. A [`layout!`] says at which byte each field of a struct begins, as the tables in
//! `docs/internals/format.md` do: by that it is written, and by that it is read. All integers are little-endian. Bytes in which no field lies are
//! zero, and not looked at.
//!
//! Reading takes any bytes: of what no node can have written it says so, and never panics.

use arrayvec::ArrayVec;

use crate::types::*;

/// A value that can stand in files and frames.
pub(crate) trait Field: Sized {
    /// How many bytes it takes, but for a list that may follow it.
    const BYTES: usize;

    /// Writes it to the front of `out`, which is zero there.
    fn write(&self, out: &mut [u8]);

    /// Reads it from the front of `bytes`; `None` if no node can have written that.
    fn read(bytes: &[u8]) -> Option<Self>;

    /// How many bytes it takes in all.
    fn bytes(&self) -> usize {
        Self::BYTES
    }
}

/// Where and how a value is within a struct. A [`Field`] as such is at an offset, which is enough to say.
pub(crate) trait Place<T> {
    /// Writes the value to its place in `out`, the bytes of the struct.
    fn put(&self, value: &T, out: &mut [u8]);

    /// Reads it from there.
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

/// A bit of a byte: which byte, and the bit's value.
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

/// A value that is there if a flag says so.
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

/// A list: its length is at one place, in two bytes, and its items follow each other from another one on.
pub(crate) struct List {
    pub(crate) length_at: usize,
    pub(crate) items_at: usize,
}

impl<T: Field, const MAX: usize> Place<ArrayVec<T, MAX>> for List {
    fn put(&self, list: &ArrayVec<T, MAX>, out: &mut [u8]) {
        let length = u16::try_from(list.len()).expect("no list has so many");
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

/// A value in place of which there may be none: the test says so of what is read.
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

/// A value that is written as another one: where, how that is made of it, and it of that.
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

/// 1 is true, and all else false.
impl Field for bool {
    const BYTES: usize = 1;

    fn write(&self, out: &mut [u8]) {
        out[0] = u8::from(*self);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Some(*bytes.first()? == 1)
    }
}

/// Makes newtypes [`Field`]s, each with what makes one of the value inside, or says that no node can have written it.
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

/// No node is one of these numbers.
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

/// Makes a struct a [`Field`] of so many bytes: `layout!(Fence: 96 { token: 0, epoch: 8, incarnation: 16, marks: 32 })`. Of a body that
/// ends with a list it names that too (`then groups`), and of a struct whose fields have to go together a method that says whether they
/// do (`if is_valid`).
macro_rules! layout {
    (
        $type:ident: $bytes:literal { $($field:ident: $place:expr),+ $(,)? }
        $(then $tail:ident)? $(if $is_valid:ident)?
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
                Self::BYTES + $crate::layout::items_bytes(&self.$tail)
            })?
        }
    };
}
layout!(RecordId: 16 { epoch: 0, seq: 8 });

/// Writes the items of a list one after the other.
pub(crate) fn write_items<T: Field>(items: &[T], out: &mut [u8]) {
    let out = out[..items_bytes(items)].chunks_exact_mut(T::BYTES);
    for (item, out) in items.iter().zip(out) {
        item.write(out);
    }
}

/// Bytes that the items of a list take.
pub(crate) fn items_bytes<T: Field>(list: &[T]) -> usize {
    list.len() * T::BYTES
}
