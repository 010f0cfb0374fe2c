//! Finds another device on this host that is attached to the same volume.
//!
//! Two devices of one volume have separate caches, so their writes would corrupt the file system.
//!
//! Devices that `replctl` attached have a record. Other devices have none, and the kernel does not
//! report their server. So if the volume may have clients, this module reads those devices and
//! compares their contents with the volume.

use std::fs;
use std::path::{Path, PathBuf};

use repl_base::system::paths::entries_in;
use repl_cluster::host::shell::quoted;
use repl_cluster::host::{bounded, lossy, mount_table};

use super::probe::{self, Answer};
use super::server::{self, Link};
use super::state::{POINT_FILE_NAME, State};
use super::{AttachRequest, fuse, kernel, user};

/// The number of chunks compared. They cover the identifiers that file systems, partition tables
/// and LVM keep at the start of a device.
const CHUNKS: u64 = 4;

/// Another device of the same volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Other {
    device: PathBuf,
    /// The command that detaches the device.
    remedy: String,
}

impl std::fmt::Display for Other {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.device.display())?;
        if let Some(user) = user(&self.device) {
            write!(f, ", in use by {user}")?;
        }
        write!(
            f,
            ". Two devices for one volume would damage its file system: use that device, or stop \
             what uses it and run {} first",
            self.remedy
        )
    }
}

/// Returns another device of the requested volume. `clients` is the volume's connection count, if
/// known.
pub(super) fn find(request: &AttachRequest<'_>, clients: Option<u32>) -> Option<Other> {
    let others: Vec<State> = State::all()
        .filter(|state| state.device() != request.device && state.is_attached())
        .collect();
    let recorded = others
        .iter()
        .find(|state| state.is_of(request) && server::link(state, request) != Link::Lost);
    if let Some(state) = recorded {
        let device = state.device();
        return Some(Other {
            remedy: format!("replctl detach {}", device.display()),
            device: device.to_owned(),
        });
    }
    if clients == Some(0) {
        return None;
    }
    let known: Vec<PathBuf> = others
        .iter()
        .filter(|state| state.recorded().is_some())
        .filter_map(|state| fs::canonicalize(state.device()).ok())
        .collect();
    let mut foreign_devices: Vec<_> = foreign_devices()
        .filter(|foreign| foreign.device != request.device && !known.contains(&foreign.device))
        .collect();
    if foreign_devices.is_empty() {
        return None;
    }
    let mut volume = server::open(request).ok()?;
    let chunks: Vec<_> = (0..CHUNKS)
        .map(|number| server::read_chunk(&mut volume, number))
        .collect();
    let bytes = volume.size();
    let _ = volume.disconnect();
    let same = foreign_devices
        .iter()
        .position(|foreign| is_same(foreign, bytes, &chunks))?;
    let ForeignDevice { device, remedy, .. } = foreign_devices.swap_remove(same);
    Some(Other { device, remedy })
}

/// A device that `replctl` did not attach. Its server is unknown.
#[derive(Debug)]
struct ForeignDevice {
    device: PathBuf,
    /// The path from which the data can be read without the device's cache.
    read: PathBuf,
    remedy: String,
}

/// Returns all writable devices that may be NBD exports.
fn foreign_devices() -> impl Iterator<Item = ForeignDevice> {
    let blocks = entries_in("/sys/block");
    let mounts = mount_table::read().unwrap_or_default();
    blocks.filter_map(move |block| {
        let device = Path::new("/dev").join(block.file_name());
        let read_only = bounded::text(block.path().join("ro")).ok()?;
        if read_only.trim() != "0" {
            return None;
        }
        if kernel::is_nbd(&device) {
            return kernel::is_attached(&device).then(|| ForeignDevice {
                read: device.clone(),
                remedy: format!("replctl detach {}", device.display()),
                device,
            });
        }
        // A loop device on a FUSE file, which may come from nbdfuse.
        let file = lossy::read(block.path().join("loop/backing_file")).ok()?;
        let file = PathBuf::from(file.trim_end());
        // A point can have the same contents as the volume.
        let mount = fuse::mount_of(&mounts, &file).filter(|_| !file.ends_with(POINT_FILE_NAME))?;
        Some(ForeignDevice {
            remedy: format!(
                "losetup -d {} && fusermount3 -u {}",
                device.display(),
                quoted(&mount.display().to_string())
            ),
            read: file,
            device,
        })
    })
}

/// Returns whether a device has the same contents as the volume. If the compared chunks are all
/// zeroes or unreadable, the size decides.
fn is_same(foreign: &ForeignDevice, volume_bytes: u64, chunks: &[Option<Vec<u8>>]) -> bool {
    let bytes = super::bytes(&foreign.device);
    if probe::test_reads(&foreign.read, bytes) == Answer::Errors {
        return false;
    }
    let read = |number| probe::read_chunk(&foreign.read, number);
    has_same_chunks(chunks, read, bytes == volume_bytes)
}

fn has_same_chunks(
    chunks: &[Option<Vec<u8>>],
    read: impl Fn(u64) -> Option<Vec<u8>>,
    is_same_size: bool,
) -> bool {
    let mut has_data = false;
    for (number, chunk) in (0..).zip(chunks) {
        let Some(chunk) = chunk else { continue };
        let Some(read) = read(number) else {
            continue;
        };
        // The sizes may differ after a resize.
        let both = chunk.len().min(read.len());
        if chunk[..both] != read[..both] {
            return false;
        }
        has_data |= chunk.iter().any(|byte| *byte != 0);
    }
    is_same_size || has_data
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn the_size_decides_only_if_the_compared_chunks_have_no_data() {
        let same = |volume: [Option<&[u8]>; 2], device: [Option<&[u8]>; 2]| {
            let chunks = volume.map(|chunk| chunk.map(<[u8]>::to_vec));
            let read = |number: u64| device[number as usize].map(<[u8]>::to_vec);
            [false, true].map(|is_same_size| has_same_chunks(&chunks, read, is_same_size))
        };
        let [zero, data, other, longer] = [&b"\0\0"[..], b"\0a", b"\0b", b"\0ab"].map(Some);
        assert_eq!(same([data, zero], [data, zero]), [true, true]);
        assert_eq!(same([None, data], [other, data]), [true, true]);
        assert_eq!(same([other, data], [None, data]), [true, true]);
        assert_eq!(same([data, longer], [longer, data]), [true, true]);
        assert_eq!(same([zero, zero], [zero, zero]), [false, true]);
        assert_eq!(same([data, None], [None, data]), [false, true]);
        assert_eq!(same([data, data], [data, other]), [false, false]);
        assert_eq!(same([zero, zero], [zero, data]), [false, false]);
    }
}
