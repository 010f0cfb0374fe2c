//! The encoding of frames: the header, and the table of all frame kinds.

use super::*;
use crate::checksum::SHORT_BYTES;
use crate::io::VolumeTrouble;
use crate::layout::{As, Field, Place};
use crate::meta::write_leases::WriteLeases;
use crate::store::sums::{BlockSum, is_zero};

pub(super) const MAGIC: u32 = 0x4d_46_50_52; // "RPFM"

/// A validated frame header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    kind: u16,
    body_crc: u32,
    /// The size of the body in bytes.
    pub body_bytes: usize,
    /// The size of the batch after the body, in blocks. 0 if there is no batch.
    pub batch_blocks: u32,
    /// The zeroes at the end of the batch's first block that are not sent.
    omitted_bytes: u16,
}

layout!(FrameHeader: 32 {
    kind: 4,
    body_bytes: BODY_BYTES_AT,
    batch_blocks: 8,
    body_crc: 12,
    omitted_bytes: 16,
});

const BODY_BYTES_AT: As<usize, u16> = As(
    6,
    |bytes| u16::try_from(*bytes).expect("a body has at most 4096 bytes"),
    |bytes| Some(usize::from(bytes)),
);

/// The header's checksum comes last, and covers all bytes before it.
const HEADER_CRC_AT: usize = FRAME_HEADER_BYTES - 4;

/// The kind of an append, which a batch always follows.
const APPEND: u16 = 6;
/// The kinds of the replies that blocks may follow.
const FETCHED: u16 = 5;
const BLOCKS: u16 = 21;
const COMPARED: u16 = 51;

/// Generates the frame codec from a table. The table groups the frames by body size, and gives each
/// frame's kind number and field offsets. A body that is a struct has its own [`layout!`].
macro_rules! frames {
    (
        $($bytes:literal bytes { $($kind:tt $name:ident { $($field:ident: $place:expr),* }),+ $(,)? })+
        structs { $($struct_kind:tt $struct_name:ident),+ $(,)? }
        verify { $($verify_kind:tt $verify_name:ident),+ $(,)? }
    ) => {
        /// Whether there are frames of this kind.
        fn is_known(kind: u16) -> bool {
            matches!(kind, $($($kind)|+)|+ | $($struct_kind)|+ | $($verify_kind)|+)
        }

        /// Encodes a frame's body. Returns the frame's kind, and the body's size in bytes.
        fn write_body(frame: &Frame, body: &mut [u8]) -> (u16, usize) {
            match frame {
                $($(Frame::$name { $($field),* } => {
                    body[..$bytes].fill(0);
                    $(Place::put(&$place, $field, body);)*
                    ($kind, $bytes)
                })+)+
                $(Frame::$struct_name(value) => ($struct_kind, write_struct(value, body)),)+
                $(Frame::Verify(VerifyFrame::$verify_name(value)) => {
                    ($verify_kind, write_struct(value, body))
                })+
            }
        }

        /// Decodes the body of a frame. `kind` must be a known kind.
        fn read_body(kind: u16, body: &[u8]) -> Result<Frame, FrameError> {
            Ok(match kind {
                $($($kind if body.len() == $bytes => Frame::$name {
                    $($field: Place::get(&$place, body).ok_or(FrameError::Field)?),*
                },)+)+
                $($struct_kind => Frame::$struct_name(read_struct(body)?),)+
                $($verify_kind => Frame::Verify(VerifyFrame::$verify_name(read_struct(body)?)),)+
                _ => return Err(FrameError::Length),
            })
        }
    };
}

/// A volume id, encoded in eight bytes.
const VOLUME_AT: As<VolumeId, u64> = As(
    8,
    |volume| u64::from(volume.0),
    |id| u16::try_from(id).ok().map(VolumeId),
);

/// A record id, encoded with the sequence number before the epoch.
const SETTLED_AT: As<RecordId, [u64; 2]> = As(
    32,
    |id| [id.seq.0, id.epoch.0],
    |[seq, epoch]| RecordId::checked(epoch, seq),
);

frames! {
    56 bytes {
        2 Ask { token: 0 },
        3 Promise { token: 0, epoch: 8, incarnation: 32 },
        4 Fetch { token: 0, after: 8 },
        FETCHED Fetched { token: 0 },
        APPEND Append { epoch: 0, committed: 8 },
        7 Ack { epoch: 0, seq: 8 },
        8 Heartbeat { epoch: 0, number: 8, committed: 16, tail: 24, settled: SETTLED_AT, lease_ms: 48 },
        9 HeartbeatAck { epoch: 0, number: 8, applied: 16, disks: DisksAt },
        10 Refused { promised: 0, promised_to: 52 },
        11 Demoted { epoch: 0, committed: 8 },
        12 TooFarBehind { journal_floor: 0 },
        13 Ping {},
        20 BlocksAsk { token: 0, volume: VOLUME_AT, block: 16, blocks: 48 },
        22 ChangedAsk { token: 0, volume: VOLUME_AT, group: 16, since: 24 },
        24 ResyncAsk { token: 0, staged: 8, committed: 24 },
        26 Staged { epoch: 0, seq: 8, left_bytes: 16, total_bytes: 24 },
        52 Renew { token: 0, incarnation: 32 },
        53 Renewed { token: 0, refused: 48 },
        61 Prepared { token: 0, result: 8 },
        71 Lead { for_ms: 48 },
    }
    1168 bytes {
        60 Prepare { token: 0, volumes: 8 },
    }
    structs {
        1 Report,
        14 Config,
        BLOCKS Blocks,
        23 Changed,
        25 ResyncFrom,
        40 Invite,
        50 Compare,
        COMPARED Compared,
        70 Fence,
    }
    verify {
        41 Ask,
        42 Checked,
        43 Mend,
        44 Verified,
    }
}

const _: () = {
    let epochs_bytes = EPOCH_HISTORY_MAX * RecordId::BYTES;
    assert!(Report::BYTES + epochs_bytes <= BODY_BYTES_MAX);
    assert!(ResyncFrom::BYTES + epochs_bytes + WriteLeases::BYTES <= BODY_BYTES_MAX);
    assert!(Changed::BYTES + ASKED_GROUPS_MAX * Seq::BYTES <= BODY_BYTES_MAX);
    assert!(Compared::BYTES + ASKED_BLOCKS_MAX * BlockSum::BYTES <= BODY_BYTES_MAX);
    assert!(Checked::BYTES + CHECKED_BLOCKS_MAX * BlockSum::BYTES <= BODY_BYTES_MAX);
};

impl Field for BlockSum {
    const BYTES: usize = 4;

    fn write(&self, out: &mut [u8]) {
        self.to_wire().write(out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        u32::read(bytes).map(Self::from_wire)
    }
}

fn write_struct<T: Field>(value: &T, body: &mut [u8]) -> usize {
    body[..T::BYTES].fill(0);
    value.write(body);
    value.bytes()
}

fn read_struct<T: Field>(body: &[u8]) -> Result<T, FrameError> {
    if body.len() < T::BYTES {
        return Err(FrameError::Length);
    }
    let value = T::read(body).ok_or(FrameError::Field)?;
    if body.len() != value.bytes() {
        return Err(FrameError::Length);
    }
    Ok(value)
}

impl FrameHeader {
    /// Decodes and validates the first [`FRAME_HEADER_BYTES`] of a frame.
    ///
    /// # Errors
    /// If the header is invalid. The stream is then unusable.
    pub fn decode(bytes: &[u8; FRAME_HEADER_BYTES]) -> Result<Self, FrameError> {
        if 0usize.get(bytes) != Some(MAGIC) {
            return Err(FrameError::Magic);
        }
        if HEADER_CRC_AT.get(bytes) != Some(crc32fast::hash(&bytes[..HEADER_CRC_AT])) {
            return Err(FrameError::HeaderChecksum);
        }
        let header = Self::read(bytes).ok_or(FrameError::Length)?;
        if !is_known(header.kind) {
            return Err(FrameError::Kind(header.kind));
        }
        let batch_blocks = match header.kind {
            APPEND => 1..=ALLOC_BLOCKS_MAX,
            FETCHED | BLOCKS | COMPARED => 0..=ALLOC_BLOCKS_MAX,
            _ => 0..=0,
        };
        let omitted_bytes_max = if header.kind == APPEND {
            BLOCK_BYTES
        } else {
            0
        };
        if header.body_bytes > BODY_BYTES_MAX
            || !batch_blocks.contains(&header.batch_blocks)
            || header.omitted_bytes() > omitted_bytes_max
        {
            return Err(FrameError::Length);
        }
        Ok(header)
    }

    /// Returns how many zeroes the receiver must add to complete the batch's first block.
    #[must_use]
    pub fn omitted_bytes(&self) -> usize {
        usize::from(self.omitted_bytes)
    }

    /// Decodes and validates the body.
    ///
    /// # Errors
    /// If the body is invalid. The stream is then unusable.
    pub fn decode_body(&self, body: &[u8]) -> Result<Frame, FrameError> {
        if body.len() != self.body_bytes {
            return Err(FrameError::Length);
        }
        if crc32fast::hash(body) != self.body_crc && !planted!(BodyUnchecked) {
            return Err(FrameError::BodyChecksum);
        }
        let frame = read_body(self.kind, body)?;
        match &frame {
            Frame::Compared(compared) if compared.given.len() != self.batch_blocks => {
                Err(FrameError::Length)
            }
            _ => Ok(frame),
        }
    }
}

/// Encodes `frame` at the start of `out`, and returns the number of bytes written. The batch of
/// `batch_blocks` blocks is announced in the header, but not written.
///
/// # Panics
/// If `out` is shorter than [`FRAME_BYTES_MAX`].
#[must_use]
pub fn encode(frame: &Frame, batch_blocks: u32, out: &mut [u8]) -> usize {
    encode_omitting(frame, batch_blocks, 0, out)
}

/// Like [`encode`] for an append, but also writes the header block of `batch`, without the zeroes
/// at its end. They are most of the bytes of a small write. The caller sends the remaining blocks.
///
/// # Panics
/// If `out` has no room for [`FRAME_BYTES_MAX`] and a block, or the frame is no append.
#[must_use]
pub fn encode_short(frame: &Frame, batch: &[u8], out: &mut [u8]) -> usize {
    const STEP_BYTES: usize = 64;
    assert!(matches!(frame, Frame::Append { .. }));
    // Most headers are short, and one long comparison costs less than many steps.
    let ends = [SHORT_BYTES, 2 * SHORT_BYTES];
    let end = ends
        .into_iter()
        .find(|end| is_zero(&batch[*end..BLOCK_BYTES]));
    let (steps, _) = batch[..end.unwrap_or(BLOCK_BYTES)].as_chunks::<STEP_BYTES>();
    let last = steps.iter().rposition(|step| !is_zero(step));
    let head = &batch[..last.map_or(0, |last| (last + 1) * STEP_BYTES)];
    let omitted_bytes = u16::try_from(BLOCK_BYTES - head.len()).expect("at most a block");
    let blocks = u32::try_from(batch.len() / BLOCK_BYTES).expect("a batch has few blocks");
    let at = encode_omitting(frame, blocks, omitted_bytes, out);
    out[at..][..head.len()].copy_from_slice(head);
    at + head.len()
}

fn encode_omitting(frame: &Frame, batch_blocks: u32, omitted_bytes: u16, out: &mut [u8]) -> usize {
    let (header, body) = out[..FRAME_BYTES_MAX].split_at_mut(FRAME_HEADER_BYTES);
    let (kind, body_bytes) = write_body(frame, body);
    header.fill(0);
    0usize.put(&MAGIC, header);
    let fields = FrameHeader {
        kind,
        body_crc: crc32fast::hash(&body[..body_bytes]),
        body_bytes,
        batch_blocks,
        omitted_bytes,
    };
    fields.write(header);
    HEADER_CRC_AT.put(&crc32fast::hash(&header[..HEADER_CRC_AT]), header);
    FRAME_HEADER_BYTES + body_bytes
}

/// The place of [`Disks`], which takes two fields. The first release reads only `IS_HUNG`.
struct DisksAt;

impl DisksAt {
    const IS_FULL: usize = 24;
    const IS_HUNG: usize = 48;
}

impl Place<Disks> for DisksAt {
    fn put(&self, disks: &Disks, out: &mut [u8]) {
        out[Self::IS_HUNG] = u8::from(*disks != Disks::Well);
        out[Self::IS_FULL] = u8::from(*disks == Disks::Full);
    }

    fn get(&self, bytes: &[u8]) -> Option<Disks> {
        let (is_hung, is_full): (u32, u64) = (Self::IS_HUNG.get(bytes)?, Self::IS_FULL.get(bytes)?);
        match (is_hung, is_full) {
            (0, _) => Some(Disks::Well),
            (1, 1) => Some(Disks::Full),
            (1, _) => Some(Disks::Hang),
            _ => None,
        }
    }
}

/// The result of making room for volumes, encoded as an error code and its argument.
impl Field for Result<(), DiskError> {
    const BYTES: usize = 16;

    fn write(&self, out: &mut [u8]) {
        let numbers = match *self {
            Ok(()) => [0, 0],
            Err(DiskError::Os(errno)) => [1, u64::from(errno.unsigned_abs())],
            Err(DiskError::Short) => [2, 0],
            Err(DiskError::Volume(VolumeTrouble::Device { bytes })) => [3, bytes],
            Err(DiskError::Volume(VolumeTrouble::NotInConfig)) => [4, 0],
            Err(DiskError::Volume(VolumeTrouble::OtherSize { bytes })) => [5, bytes],
            Err(DiskError::Volume(VolumeTrouble::NotBlank)) => [6, 0],
        };
        numbers.write(out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let [code, number]: [u64; 2] = Field::read(bytes)?;
        let error = match code {
            0 => return Some(Ok(())),
            1 => DiskError::Os(i32::try_from(number).ok()?),
            2 => DiskError::Short,
            3 => DiskError::Volume(VolumeTrouble::Device { bytes: number }),
            4 => DiskError::Volume(VolumeTrouble::NotInConfig),
            5 => DiskError::Volume(VolumeTrouble::OtherSize { bytes: number }),
            6 => DiskError::Volume(VolumeTrouble::NotBlank),
            _ => return None,
        };
        Some(Err(error))
    }
}
