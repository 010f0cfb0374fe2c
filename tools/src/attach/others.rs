//! Where else on this host a volume is attached. Two devices of one volume are two caches over one file system: each writes what the other
//! does not know of.
//!
//! What `replctl` attached is written down. What others did is not, and the kernel does not say what a device is connected to. But
//! the server knows whether anybody is; only then the devices of this host are read, and compared with the volume.

use std::fs;
use std::path::{Path, PathBuf};

use nbd_server::lossy;
use nbd_server::shell::quoted;

use super::probe::{self, Answer};
use super::server::{self, Link};
use super::state::State;
use super::{Wanted, fuse, kernel, user};

/// What is compared, in pieces: where file systems, partition tables and LVM say who they are.
const PIECES: u64 = 4;

/// A device of the same volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Other {
    /// The device.
    device: PathBuf,
    /// What ends it.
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

/// Another device of the volume that is to be attached.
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

/// A device that `replctl` did not attach, and that may be of any server.
#[derive(Debug)]
struct Stranger {
    device: PathBuf,
    /// Where it is read, past the cache.
    read: PathBuf,
    remedy: String,
}

/// All that can be written to.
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
        // nbdfuse, or the like, and a loop device.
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

/// Whether a device shows what the volume has. Where nothing tells them apart, the size does.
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
        // The end may be elsewhere, after a resize.
        let both = piece.len().min(read.len());
        if piece[..both] != read[..both] {
            return false;
        }
        says_who |= piece.iter().any(|byte| *byte != 0);
    }
    bytes == volume_bytes || says_who
}
