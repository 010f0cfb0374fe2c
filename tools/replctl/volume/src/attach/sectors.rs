//! Chooses a device's sector size from its contents.
//!
//! A file system from a disk with 512-byte sectors may not mount on larger ones. A partition table
//! counts in sectors, so it needs exactly its own size.

use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_cluster::nbd_client::ClientError;
use zerocopy::{BigEndian, LittleEndian, U16, U32};

use super::{AttachRequest, server};

const SMALL_BYTES: u32 = 512;
/// Covers the superblocks, and the start of the settings in a LUKS2 header.
const HEAD_BYTES: usize = 8192;
/// Where LVM puts its first extent by default.
const LVM_DATA_OFFSET: u64 = 1 << 20;
/// The least time for a read, even after the deadline.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The sector size of a new device.
#[derive(Debug, Clone, Copy)]
pub(super) enum Sectors {
    /// The admin has chosen this size.
    Given(u32),
    /// This size applies unless the contents need small sectors.
    Preferred(u32),
}

impl Sectors {
    /// Reads the volume if the size depends on it.
    pub(super) fn bytes(request: &AttachRequest<'_>, deadline: Instant) -> Result<u32, Failure> {
        let preferred = match request.sectors {
            Self::Given(bytes) | Self::Preferred(bytes @ SMALL_BYTES) => return Ok(bytes),
            Self::Preferred(bytes) => bytes,
        };
        let failed = |error| failed!("cannot read the start of {}: {error}", request.volume);
        let mut client = server::open(request).map_err(failed)?;
        let left = deadline.saturating_duration_since(Instant::now());
        client.set_idle_timeout(Some(left.max(READ_TIMEOUT)));
        let mut read = |offset: u64| {
            let mut head = vec![0; HEAD_BYTES];
            if offset + HEAD_BYTES as u64 > client.size() {
                return Ok(head);
            }
            match client.read_at(offset, &mut head) {
                // A lost block must not keep the admin from the rest of the volume.
                Err(ClientError::Io(_)) => Ok(vec![0; HEAD_BYTES]),
                other => other.map(|()| head),
            }
        };
        let is_small = needs_small(&mut read).map_err(failed)?;
        // The server must not count this connection as another client.
        let _ = client.disconnect();
        Ok(if is_small { SMALL_BYTES } else { preferred })
    }
}

/// `read` returns [`HEAD_BYTES`] from an offset.
fn needs_small<E>(read: &mut impl FnMut(u64) -> Result<Vec<u8>, E>) -> Result<bool, E> {
    let head = read(0)?;
    let has = |offset: usize, magic: &[u8]| head[offset..].starts_with(magic);
    if let Some(is_small) = file_system(&head) {
        return Ok(is_small);
    }
    if has(512, b"EFI PART") || has(4096, b"EFI PART") {
        return Ok(has(512, b"EFI PART"));
    }
    if has(0, b"LUKS\xba\xbe") {
        return Ok(String::from_utf8_lossy(&head).contains("\"sector_size\":512"));
    }
    if has(512, b"LABELONE") {
        return Ok(file_system(&read(LVM_DATA_OFFSET)?) == Some(true));
    }
    // A DOS table does not name its unit. So look where its partitions would begin.
    let entries = head[446..510].chunks(16).filter(|_| has(510, b"\x55\xaa"));
    for entry in entries {
        let first =
            U32::<LittleEndian>::from_bytes([entry[8], entry[9], entry[10], entry[11]]).get();
        let start = |bytes: u64| u64::from(first) * bytes;
        let mut is_known = |offset| {
            let found = read(offset)?;
            Ok(file_system(&found).is_some() || found[512..].starts_with(b"LABELONE"))
        };
        if first > 0 && !is_known(start(4096))? && is_known(start(SMALL_BYTES.into()))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether an XFS or an ext4 has units below 4096 bytes, or `None` for other contents.
fn file_system(head: &[u8]) -> Option<bool> {
    if head.starts_with(b"XFSB") {
        return Some(U16::<BigEndian>::from_bytes([head[102], head[103]]).get() < 4096);
    }
    // The superblock has the block size as a shift of 1024.
    head[1080..]
        .starts_with(b"\x53\xef")
        .then(|| head[1048] < 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_small(parts: &[(usize, &[u8])]) -> bool {
        let mut disk = vec![0; 9 << 20];
        for (offset, bytes) in parts {
            disk[*offset..][..bytes.len()].copy_from_slice(bytes);
        }
        let mut read =
            |at: u64| Ok::<_, ()>(disk[usize::try_from(at).unwrap()..][..HEAD_BYTES].to_vec());
        needs_small(&mut read).unwrap()
    }

    #[test]
    fn only_contents_from_a_disk_with_small_sectors_get_them() {
        const MIB: usize = 1 << 20;
        let (ext4, dos) = (&b"\x53\xef"[..], (510, &b"\x55\xaa"[..]));
        assert!(!is_small(&[]));
        assert!(is_small(&[(0, b"XFSB"), (102, &[2, 0])]));
        assert!(!is_small(&[(0, b"XFSB"), (102, &[16, 0])]));
        assert!(is_small(&[(1080, ext4)]));
        assert!(!is_small(&[(1080, ext4), (1048, &[2])]));
        assert!(is_small(&[dos, (512, b"EFI PART")]));
        assert!(!is_small(&[dos, (4096, b"EFI PART")]));
        assert!(is_small(&[
            (0, b"LUKS\xba\xbe"),
            (4500, b"\"sector_size\":512")
        ]));
        assert!(is_small(&[
            (512, b"LABELONE"),
            (MIB, b"XFSB"),
            (MIB + 102, &[2, 0])
        ]));
        assert!(!is_small(&[(512, b"LABELONE")]));
        for (first_sector, is_expected) in [(2048_u32, true), (256, false)] {
            let first = (454, &U32::<LittleEndian>::new(first_sector).to_bytes()[..]);
            let inside = [(MIB + 1080, ext4), (MIB + 1048, &[2])];
            assert_eq!(is_small(&[dos, first, inside[0], inside[1]]), is_expected);
        }
    }
}
