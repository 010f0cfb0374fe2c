//! The rewind file: the claims of one run, and every change that it has to write.
//!
//! The file is a series of frames: a head, a payload, and the CRC-32 of all heads and payloads so
//! far. The first frame has the [`Header`] as JSON, and the last one marks the end.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crc32fast::Hasher;
use repl_cluster::admin::lease::Lease;
use repl_cluster::host::durable;
use repl_cluster::node::rewind::Names;
use serde::{Deserialize, Serialize};
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes};

/// The largest change.
pub(super) const CHANGE_BYTES_MAX: usize = 1 << 20;
/// The size of a frame without its payload.
pub(super) const FRAME_BYTES: u64 = (size_of::<Head>() + size_of::<u32>()) as u64;

/// Stands in the offset of the first frame, and names the format's version.
const MAGIC: u64 = u64::from_le_bytes(*b"RPLRWND1");
const HEADER: u16 = 1;
const DATA: u16 = 2;
const ZEROES: u16 = 3;
const END: u16 = 4;

#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Head {
    offset: U64,
    bytes: U32,
    kind: U16,
    slot: U16,
}

/// A volume with the lease that locks it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Locked {
    pub(super) slot: u16,
    pub(super) lease: Lease,
}

/// The facts that a later command needs to complete the run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) volumes: Vec<Locked>,
    /// The lines that report the success.
    pub(super) outcome: String,
    /// Whether the service was stopped for this rewind, and is started after it.
    pub(super) starts_service: bool,
}

/// New contents for a range of one volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Change<'a> {
    pub(super) slot: u16,
    pub(super) offset: u64,
    pub(super) bytes: u32,
    /// `None` for zeroes.
    pub(super) data: Option<&'a [u8]>,
}

pub(super) struct Writer {
    file: BufWriter<File>,
    sum: Hasher,
}

impl Writer {
    pub(super) fn create(names: &Names, header: &Header) -> io::Result<Self> {
        let mut options = File::options();
        let file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&names.new)?;
        let mut writer = Self {
            file: BufWriter::with_capacity(CHANGE_BYTES_MAX, file),
            sum: Hasher::new(),
        };
        writer.note(HEADER, &serde_json::to_vec(header)?)?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, change: Change<'_>) -> io::Result<()> {
        self.frame(change.data.map_or(ZEROES, |_| DATA), change)
    }

    /// Makes the file durable under its name [`Names::ready`].
    pub(super) fn publish(mut self, names: &Names) -> io::Result<()> {
        self.note(END, &[])?;
        self.file.into_inner()?.sync_all()?;
        durable::rename(&names.new, &names.ready)
    }

    fn note(&mut self, kind: u16, payload: &[u8]) -> io::Result<()> {
        let contents = Change {
            slot: 0,
            offset: MAGIC,
            bytes: u32::try_from(payload.len()).map_err(io::Error::other)?,
            data: Some(payload),
        };
        self.frame(kind, contents)
    }

    fn frame(&mut self, kind: u16, change: Change<'_>) -> io::Result<()> {
        let head = Head {
            offset: change.offset.into(),
            bytes: change.bytes.into(),
            kind: kind.into(),
            slot: change.slot.into(),
        };
        for part in [head.as_bytes(), change.data.unwrap_or_default()] {
            self.sum.update(part);
            self.file.write_all(part)?;
        }
        self.file
            .write_all(&self.sum.clone().finalize().to_le_bytes())
    }
}

pub(super) struct Reader {
    file: BufReader<File>,
    sum: Hasher,
    payload: Vec<u8>,
}

fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the file is damaged")
}

impl Reader {
    pub(super) fn open(path: &Path) -> io::Result<(Header, Self)> {
        let mut reader = Self {
            file: BufReader::with_capacity(CHANGE_BYTES_MAX, File::open(path)?),
            sum: Hasher::new(),
            payload: Vec::new(),
        };
        let head = reader.frame()?;
        if head.kind != HEADER || head.offset != MAGIC {
            return Err(damaged());
        }
        Ok((serde_json::from_slice(&reader.payload)?, reader))
    }

    /// Checks every frame of a file.
    pub(super) fn verify(path: &Path) -> io::Result<()> {
        let (_, mut reader) = Self::open(path)?;
        while reader.next_change()?.is_some() {}
        Ok(())
    }

    /// Returns the next change, after checking it.
    pub(super) fn next_change(&mut self) -> io::Result<Option<Change<'_>>> {
        let head = self.frame()?;
        match head.kind.get() {
            END => Ok(None),
            kind @ (DATA | ZEROES) => Ok(Some(Change {
                slot: head.slot.get(),
                offset: head.offset.get(),
                bytes: head.bytes.get(),
                data: (kind == DATA).then_some(&self.payload[..]),
            })),
            _ => Err(damaged()),
        }
    }

    fn frame(&mut self) -> io::Result<Head> {
        let mut read = |buffer: &mut [u8]| match self.file.read_exact(buffer) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(damaged()),
            result => result,
        };
        let (mut head, mut sum) = (Head::new_zeroed(), [0; 4]);
        read(head.as_mut_bytes())?;
        let bytes = head.bytes.get() as usize;
        if bytes > CHANGE_BYTES_MAX {
            return Err(damaged());
        }
        self.payload
            .resize(if head.kind == ZEROES { 0 } else { bytes }, 0);
        read(&mut self.payload)?;
        read(&mut sum)?;
        self.sum.update(head.as_bytes());
        self.sum.update(&self.payload);
        let is_intact = self.sum.clone().finalize() == u32::from_le_bytes(sum);
        is_intact.then_some(head).ok_or_else(damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_matches_the_released_bytes() {
        let json = br#"{"volumes":[{"slot":2,"lease":{"number":7,"export":"db@x"}}],"outcome":"ok","starts_service":true}"#;
        // 0.7.0 has written one more key, which it does not need either.
        let released = String::from_utf8_lossy(json).replace("x\"", "x\",\"early_since_ms\":null");
        let dir = tempfile::tempdir().unwrap();
        let names = Names::beside(&dir.path().join("undo.rings"));
        let mut writer = Writer::create(&names, &serde_json::from_str(&released).unwrap()).unwrap();
        for data in [Some(&b"old"[..]), None] {
            writer
                .add(Change {
                    slot: 2,
                    offset: 9,
                    bytes: 3,
                    data,
                })
                .unwrap();
        }
        writer.publish(&names).unwrap();
        let header = [
            &b"RPLRWND1"[..],
            &[json.len() as u8, 0, 0, 0, 1, 0, 0, 0],
            json,
        ]
        .concat();
        let (mut expected, mut sum) = (Vec::<u8>::new(), Hasher::new());
        for frame in [
            &header[..],
            b"\x09\0\0\0\0\0\0\0\x03\0\0\0\x02\0\x02\0old",
            b"\x09\0\0\0\0\0\0\0\x03\0\0\0\x03\0\x02\0",
            b"RPLRWND1\0\0\0\0\x04\0\0\0",
        ] {
            sum.update(frame);
            expected.extend(frame.iter().chain(&sum.clone().finalize().to_le_bytes()));
        }
        assert_eq!(
            std::fs::read(dir.path().join("undo.rewind")).unwrap(),
            expected
        );
    }

    #[test]
    fn changes_are_read_back_and_every_flip_or_cut_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let names = Names::beside(&dir.path().join("undo.rings"));
        let changes = [(3, Some(&b"old"[..])), (1 << 20, None)].map(|(bytes, data)| Change {
            slot: 2,
            offset: 1 << 40,
            bytes,
            data,
        });
        let mut writer = Writer::create(&names, &Header::default()).unwrap();
        changes.iter().for_each(|c| writer.add(*c).unwrap());
        assert!(!names.ready.exists());
        writer.publish(&names).unwrap();
        let (_, mut reader) = Reader::open(&names.ready).unwrap();
        for expected in changes.map(Some).into_iter().chain([None]) {
            assert_eq!(reader.next_change().unwrap(), expected);
        }
        let good = std::fs::read(&names.ready).unwrap();
        assert!(good.len() < 200, "zeroes take no space");
        for at in 0..good.len() {
            let mut flipped = good.clone();
            flipped[at] ^= 1;
            for bad in [&flipped[..], &good[..at]] {
                std::fs::write(&names.new, bad).unwrap();
                assert!(Reader::verify(&names.new).is_err(), "{at}");
                std::fs::remove_file(&names.new).unwrap();
            }
        }
    }
}
