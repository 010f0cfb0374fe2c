//! Finds another device on this host that is attached to the same volume.
//!
//! Two devices of one volume have separate caches, so their writes would corrupt the file system.
//!
//! Devices that `replctl` attached have a record. Other devices have none, and the kernel does not
//! report their server. So if the volume may have clients, this module reads those devices and
//! compares their contents with the volume.

use std::fs;
use std::path::{Path, PathBuf};

use nbd_server::lossy;
use nbd_server::shell::quoted;

use super::probe::{self, Answer};
use super::server::{self, Link};
use super::state::State;
use super::{Wanted, fuse, kernel, user};

/// The number of chunks compared. They cover the identifiers that file systems, partition tables
/// and LVM keep at the start of a device.
const PIECES: u64 = 4;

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
pub(super) fn find(wanted: &Wanted<'_>, clients: Option<u32>) -> Option<Other> {
    let others: Vec<State> = State::all()
        .filter(|state| state.device() != wanted.device && state.holds())
        .collect();
    let recorded = others
        .iter()
        .find(|state| state.is_of(wanted) && server::link(state, wanted) != Link::Lost);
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
        .filter(|state| state.what().is_some())
        .filter_map(|state| fs::canonicalize(state.device()).ok())
        .collect();
    let mut strangers: Vec<_> = strangers()
        .filter(|stranger| stranger.device != wanted.device && !known.contains(&stranger.device))
        .collect();
    if strangers.is_empty() {
        return None;
    }
    let mut volume = server::open(wanted).ok()?;
    let pieces: Vec<_> = (0..PIECES)
        .map(|number| server::piece(&mut volume, number))
        .collect();
    let bytes = volume.size();
    let _ = volume.disconnect();
    let same = strangers
        .iter()
        .position(|stranger| is_same(stranger, bytes, &pieces))?;
    let Stranger { device, remedy, .. } = strangers.swap_remove(same);
    Some(Other { device, remedy })
}

/// A device that `replctl` did not attach. Its server is unknown.
#[derive(Debug)]
struct Stranger {
    device: PathBuf,
    /// The path from which the data can be read without the device's cache.
    read: PathBuf,
    remedy: String,
}

/// Returns all writable devices that may be NBD exports.
fn strangers() -> impl Iterator<Item = Stranger> {
    let blocks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let mounts = lossy::read("/proc/self/mountinfo").unwrap_or_default();
    blocks.filter_map(move |block| {
        let device = Path::new("/dev").join(block.file_name());
        let read_only = fs::read_to_string(block.path().join("ro")).ok()?;
        if read_only.trim() != "0" {
            return None;
        }
        if kernel::is_nbd(&device) {
            return kernel::holds(&device).then(|| Stranger {
                read: device.clone(),
                remedy: format!("replctl detach {}", device.display()),
                device,
            });
        }
        // A loop device on a FUSE file, which may come from nbdfuse.
        let file = lossy::read(block.path().join("loop/backing_file")).ok()?;
        let file = PathBuf::from(file.trim_end());
        let mount = fuse::mount_of(&mounts, &file)?;
        Some(Stranger {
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
fn is_same(stranger: &Stranger, volume_bytes: u64, pieces: &[Option<Vec<u8>>]) -> bool {
    let bytes = super::bytes(&stranger.device);
    if probe::ask(&stranger.read, bytes) == Answer::Errors {
        return false;
    }
    let mut says_who = false;
    for (number, piece) in (0..).zip(pieces) {
        let Some(piece) = piece else { continue };
        let Some(read) = probe::piece(&stranger.read, number) else {
            continue;
        };
        // The sizes may differ after a resize.
        let both = piece.len().min(read.len());
        if piece[..both] != read[..both] {
            return false;
        }
        says_who |= piece.iter().any(|byte| *byte != 0);
    }
    bytes == volume_bytes || says_who
}
