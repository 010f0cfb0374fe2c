//! The system calls for thin storage that have no safe wrapper. The layouts are those of
//! `linux/dm-ioctl.h`.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use nix::{ioctl_readwrite_bad, ioctl_write_ptr_bad, request_code_none, request_code_readwrite};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes};

/// Enough for the status of a thousand segments.
const BUFFER_BYTES: usize = 64 << 10;
const STATUS_TABLE_FLAG: u32 = 1 << 4;
const BUFFER_FULL_FLAG: u32 = 1 << 8;
/// Without this flag, a request for the status makes a pool commit its metadata.
const NOFLUSH_FLAG: u32 = 1 << 11;

/// `struct dm_ioctl`.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Header {
    version: [u32; 3],
    data_size: u32,
    data_start: u32,
    target_count: u32,
    _open_count: i32,
    flags: u32,
    _event_and_device: [u64; 2],
    name: [u8; 128],
    _uuid: [u8; 136],
}

/// `struct dm_target_spec`, which precedes the text of each target.
#[derive(FromBytes)]
#[repr(C)]
struct Spec {
    _start: u64,
    length: u64,
    _status: i32,
    /// The offset of the next target from the first one.
    next: u32,
    kind: [u8; 16],
}

ioctl_readwrite_bad!(
    dm_table_status,
    request_code_readwrite!(0xfd, 12, size_of::<Header>()),
    u8
);
ioctl_write_ptr_bad!(blk_discard, request_code_none!(0x12, 119), [u64; 2]);

/// A question to the device mapper, as in `dmsetup status` and `dmsetup table`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Query {
    Status,
    /// Use it only for thin volumes and pools. The table of dm-crypt contains its key.
    Table,
}

/// One line of an answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Target {
    pub(super) sectors: u64,
    pub(super) kind: String,
    pub(super) text: String,
}

impl Target {
    pub(super) fn word(&self, index: usize) -> Option<&str> {
        self.text.split_whitespace().nth(index)
    }
}

/// Returns the targets of the mapped device with a name. This needs `CAP_SYS_ADMIN`.
pub(super) fn targets(name: &str, query: Query) -> io::Result<Vec<Target>> {
    let mut header = Header::new_zeroed();
    header.version = [4, 0, 0];
    (header.data_size, header.data_start) = (BUFFER_BYTES as u32, size_of::<Header>() as u32);
    header.flags = match query {
        Query::Status => NOFLUSH_FLAG,
        Query::Table => NOFLUSH_FLAG | STATUS_TABLE_FLAG,
    };
    let room = header.name.get_mut(..name.len());
    room.ok_or(io::ErrorKind::InvalidInput)?
        .copy_from_slice(name.as_bytes());
    let mut buffer = header.as_bytes().to_vec();
    buffer.resize(BUFFER_BYTES, 0);
    let control = File::open("/dev/mapper/control")?;
    // SAFETY: the buffer has the `data_size` bytes that the kernel may read and write.
    unsafe { dm_table_status(control.as_raw_fd(), buffer.as_mut_ptr()) }?;
    parse(&buffer).ok_or_else(|| io::Error::other("the device mapper's answer is incomplete"))
}

fn parse(answer: &[u8]) -> Option<Vec<Target>> {
    let text = |bytes: &[u8]| {
        let text = std::ffi::CStr::from_bytes_until_nul(bytes).ok()?;
        Some(text.to_string_lossy().trim_end().to_owned())
    };
    let (header, _) = Header::read_from_prefix(answer).ok()?;
    let data = answer.get(header.data_start as usize..);
    let (data, mut at) = (data.filter(|_| header.flags & BUFFER_FULL_FLAG == 0)?, 0);
    let target = |_| {
        let (spec, rest) = Spec::read_from_prefix(data.get(at..)?).ok()?;
        at = spec.next as usize;
        Some(Target {
            sectors: spec.length,
            kind: text(&spec.kind)?,
            text: text(rest)?,
        })
    };
    (0..header.target_count).map(target).collect()
}

/// Lets a device free its first `bytes`. Afterwards they can have any contents.
///
/// # Errors
/// Fails if the device does not support discards.
pub fn discard(device: &File, bytes: u64) -> io::Result<()> {
    // SAFETY: the kernel only reads the two integers, which are the start and the length.
    unsafe { blk_discard(device.as_raw_fd(), &[0, bytes]) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_read_only_if_it_is_complete() {
        assert_eq!((size_of::<Header>(), size_of::<Spec>()), (312, 40));
        let answer = |flags, count| {
            let mut header = Header::new_zeroed();
            (header.data_start, header.target_count, header.flags) = (312, count, flags);
            let mut bytes = header.as_bytes().to_vec();
            for (next, text) in [(48_u32, b"8:1 0 \0\0"), (96, b"8:2 64\0\0")] {
                bytes.extend([0, 2048_u64].as_bytes());
                bytes.extend([0, next].as_bytes());
                bytes.extend(b"linear\0\0\0\0\0\0\0\0\0\0");
                bytes.extend(text);
            }
            parse(&bytes)
        };
        let linear = |text: &str| Target {
            sectors: 2048,
            kind: "linear".into(),
            text: text.into(),
        };
        assert_eq!(answer(0, 2).unwrap(), ["8:1 0", "8:2 64"].map(linear));
        assert_eq!((answer(0, 3), answer(BUFFER_FULL_FLAG, 2)), (None, None));
    }
}
