//! Fuzzes the frames of the peer protocol.

use replicator::journal::log::TableAt;
use replicator::meta::config::ConfigAt;
use replicator::meta::fences::FenceMarks;
use replicator::types::*;
use replicator::wire::frame::{
    BODY_BYTES_MAX, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Fence, Frame, FrameHeader,
    ReservationNote, ReservationStep, ResyncFrom, Told, encode,
};

const KIND_AT: usize = 4;
const BODY_BYTES_AT: usize = 6;
const BATCH_BLOCKS_AT: usize = 8;
const BODY_CHECKSUM_AT: usize = 12;

/// Corrects the length and the checksums in a frame's header.
fn seal(bytes: &mut [u8]) {
    let (header, body) = bytes.split_at_mut(FRAME_HEADER_BYTES);
    let body_bytes = u16::try_from(body.len()).unwrap_or(u16::MAX);
    header[BODY_BYTES_AT..][..2].copy_from_slice(&body_bytes.to_le_bytes());
    header[BODY_CHECKSUM_AT..][..4].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    let (fields, checksum) = header.split_at_mut(FRAME_HEADER_BYTES - 4);
    checksum.copy_from_slice(&crc32fast::hash(fields).to_le_bytes());
}

fn read(bytes: &[u8]) -> Option<(Frame, u32)> {
    let (header, body) = bytes.split_first_chunk()?;
    let header = FrameHeader::decode(header).ok()?;
    assert!(header.body_bytes <= BODY_BYTES_MAX);
    let frame = header.decode_body(body.get(..header.body_bytes)?).ok()?;
    Some((frame, header.batch_blocks))
}

/// Parses the input as one frame, and checks that it survives a round trip.
pub fn check(input: &[u8]) {
    read(input);
    if input.len() < FRAME_HEADER_BYTES {
        return;
    }
    let mut bytes = input.to_vec();
    seal(&mut bytes);
    let Some((frame, batch_blocks)) = read(&bytes) else {
        return;
    };
    let mut again = [0; FRAME_BYTES_MAX];
    let length = encode(&frame, batch_blocks, &mut again);
    assert_eq!(read(&again[..length]), Some((frame, batch_blocks)));
}

/// Returns every kind of frame that accepts a body of zeroes, and the kinds that carry a
/// membership.
pub fn seeds() -> Vec<Vec<u8>> {
    let encoded = |frame: &Frame, batch_blocks| {
        let mut bytes = vec![0; FRAME_BYTES_MAX];
        let length = encode(frame, batch_blocks, &mut bytes);
        bytes.truncate(length);
        bytes
    };
    let ping = encoded(&Frame::Ping, 0);
    let mut seeds = Vec::new();
    for kind in 0u16..128 {
        let with_zeroes = (0..1200).find_map(|body_bytes| {
            let mut bytes = ping.clone();
            bytes[KIND_AT..][..2].copy_from_slice(&kind.to_le_bytes());
            bytes.truncate(FRAME_HEADER_BYTES);
            bytes.resize(FRAME_HEADER_BYTES + body_bytes, 0);
            (0..2).find_map(|batch_blocks| {
                bytes[BATCH_BLOCKS_AT] = batch_blocks;
                seal(&mut bytes);
                read(&bytes).map(|_| bytes.clone())
            })
        });
        seeds.extend(with_zeroes);
    }
    let at = RecordId {
        epoch: Epoch(1),
        seq: Seq(1),
    };
    let config = ConfigAt {
        at,
        config: crate::membership(),
    };
    let told = Told {
        uuid: ResourceUuid(1),
        history: HistoryId(1),
        config: config.clone(),
    };
    let from = ResyncFrom {
        token: 1,
        at,
        blocks: 2,
        checksum: 3,
        common: Seq(1),
        config,
        epochs: std::iter::once(at).collect(),
        volumes: TableAt {
            at: Seq(1),
            volumes: crate::volumes(),
        },
        write_leases: Some(crate::write_leases()),
    };
    let reserve = Fence {
        vote: None,
        token: 0,
        epoch: Epoch(0),
        incarnation: Incarnation(1),
        marks: FenceMarks::default(),
        reservation: Some(ReservationNote::new(
            ReservationStep::Request,
            Epoch(1),
            1,
            30_000,
        )),
    };
    seeds.push(encoded(&Frame::Fence(Box::new(reserve)), 0));
    seeds.push(encoded(&Frame::Config(Box::new(told.clone())), 0));
    seeds.push(encoded(&Frame::Invite(Box::new(told)), 0));
    seeds.push(encoded(&Frame::ResyncFrom(Box::new(from)), 0));
    seeds
}
