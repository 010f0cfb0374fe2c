//! Reads the map of a mounted file system's space, as in `linux/fsmap.h`. ext4 and XFS have one. The
//! data thread does not use this.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use nix::{ioctl_readwrite_bad, request_code_readwrite};
use zerocopy::{FromBytes, FromZeros};

const RECORDS_MAX: usize = 512;
const SPECIAL_OWNER_FLAG: u32 = 0x10;
const LAST_FLAG: u32 = 0x20;
const OWNER_FREE: u64 = 1;
const OWNER_UNKNOWN: u64 = 2;
/// Both file systems use this value.
const OWNER_INODES: u64 = (b'X' as u64) << 32 | 5;

/// `struct fsmap`.
#[derive(Clone, Copy, FromBytes)]
#[repr(C)]
struct Record {
    device: u32,
    flags: u32,
    physical: u64,
    owner: u64,
    offset: u64,
    length: u64,
    _reserved: [u64; 3],
}

/// `struct fsmap_head`, without its records.
#[derive(FromBytes)]
#[repr(C)]
struct Head {
    _flags: [u32; 2],
    count: u32,
    entries: u32,
    _reserved: [u64; 6],
    low: Record,
    high: Record,
}

#[derive(FromBytes)]
#[repr(C)]
struct Query {
    head: Head,
    records: [Record; RECORDS_MAX],
}

ioctl_readwrite_bad!(
    /// `FS_IOC_GETFSMAP`.
    get_fsmap,
    request_code_readwrite!(b'X', 59, size_of::<Head>()),
    Query
);

/// The contents of a part of the device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Space {
    /// Nothing.
    Free,
    /// A table of inodes.
    Inodes,
    /// Other structures of the file system itself.
    Metadata,
    /// Anything else, including the data of files.
    Used,
}

/// Calls `each` with the byte ranges of the device on which the open directory `dir` is.
///
/// # Errors
/// If the file system has no such map, or cannot read it.
pub fn for_each(dir: &File, mut each: impl FnMut(Range<u64>, Space)) -> io::Result<()> {
    let device = dir.metadata()?.dev();
    let mut query = Query::new_zeroed();
    // Some kernels leave records out of the answer about a part, so this asks for all.
    let high = &mut query.head.high;
    (high.device, high.flags) = (u32::MAX, u32::MAX);
    (high.physical, high.owner, high.offset) = (u64::MAX, u64::MAX, u64::MAX);
    query.head.count = RECORDS_MAX as u32;
    loop {
        // SAFETY: `query` has the kernel's layout, and room for the `count` records that it writes.
        unsafe { get_fsmap(dir.as_raw_fd(), &raw mut query) }?;
        let records = &query.records[..query.head.entries as usize];
        for record in records.iter().filter(|r| u64::from(r.device) == device) {
            let space = match record.owner {
                _ if record.flags & SPECIAL_OWNER_FLAG == 0 => Space::Used,
                OWNER_FREE => Space::Free,
                OWNER_UNKNOWN => Space::Used,
                OWNER_INODES => Space::Inodes,
                _ => Space::Metadata,
            };
            each(record.physical..record.physical + record.length, space);
        }
        match records.last() {
            Some(last) if last.flags & LAST_FLAG == 0 => query.head.low = *last,
            _ => return Ok(()),
        }
    }
}
