//! Fuzzes the batch format, which the journal and the wire share.

use replicator::journal::batch::{
    BATCH_BLOCKS_MAX, Descriptor, Draft, Header, Kind, Place, WRITE_LEASES_BLOCK, config_of,
    crc_of, descriptors, read_header, verify, volumes_of, write_config, write_leases_of,
    write_volumes, write_write_leases,
};
use replicator::types::*;

const CHECKSUM_AT: usize = 124;

fn records(bytes: &[u8], header: &Header) -> Vec<Descriptor> {
    descriptors(bytes, header)
        .map(|record| record.expect("the header was read"))
        .collect()
}

/// Writes the header block for `records` into `bytes`. The payload must already be in the following
/// blocks.
fn make(records: &[Descriptor], place: &Place, bytes: &mut [u8]) -> Header {
    let mut draft = Draft::default();
    for record in records {
        let from = record.payload as usize * BLOCK_BYTES;
        let payload = &bytes[from..from + record.payload_blocks() as usize * BLOCK_BYTES];
        draft.push(
            record.kind,
            record.volume,
            record.block,
            record.blocks,
            payload,
        );
    }
    draft.write_header(place, &mut bytes[..BLOCK_BYTES])
}

/// Parses a batch. The input has two pieces, the header block and the payload, each padded with
/// zeroes.
pub fn check(input: &[u8]) {
    let mut pieces = crate::pieces(input);
    let (Some(head), payload) = (pieces.next(), pieces.next().unwrap_or_default()) else {
        return;
    };
    let mut bytes = crate::block(head).to_vec();
    let _ = verify(&bytes);
    crate::seal(&mut bytes, CHECKSUM_AT);
    let Ok(header) = read_header(&bytes) else {
        return;
    };
    assert!(header.blocks() <= BATCH_BLOCKS_MAX);
    bytes.resize(header.blocks() as usize * BLOCK_BYTES, 0);
    let used = payload.len().min(bytes.len() - BLOCK_BYTES);
    bytes[BLOCK_BYTES..][..used].copy_from_slice(&payload[..used]);
    let _ = verify(&bytes);

    // A batch that parses must survive a round trip through the encoder.
    let said = records(&bytes, &header);
    let place = Place {
        uuid: header.uuid,
        history: header.history,
        epoch: header.epoch,
        prev: header.prev_id(),
        prev_blocks: header.prev_blocks,
        prev_checksum: header.prev_checksum,
        committed: header.committed,
    };
    let made = make(&said, &place, &mut bytes);
    assert_eq!(verify(&bytes), Ok(made));
    let checksum = header.checksum;
    assert_eq!(Header { checksum, ..made }, header);
    assert_eq!(records(&bytes, &made), said);
    for block in 1..made.blocks() {
        let _ = crc_of(&bytes, block);
    }
    let mut payload = [0; BLOCK_BYTES];
    if let Some(config) = config_of(&bytes, &made) {
        write_config(&config, &mut payload);
        bytes[BLOCK_BYTES..].copy_from_slice(&payload);
        assert_eq!(config_of(&bytes, &made), Some(config));
    }
    if let Some(volumes) = volumes_of(&bytes, &made) {
        write_volumes(&volumes, &mut payload);
        bytes[BLOCK_BYTES..].copy_from_slice(&payload);
        assert_eq!(volumes_of(&bytes, &made), Some(volumes));
    }
    if let Some(leases) = write_leases_of(&bytes, &made) {
        write_write_leases(&leases, &mut payload);
        bytes[BLOCK_BYTES..].copy_from_slice(&payload);
        assert_eq!(write_leases_of(&bytes, &made), Some(leases));
    }
}

/// Returns batches with every kind of record.
pub fn seeds() -> Vec<Vec<u8>> {
    let record = |kind, block, blocks, payload| Descriptor {
        kind,
        volume: VolumeId(0),
        block,
        blocks,
        payload,
    };
    let zero = |may_deallocate| record(Kind::Zero { may_deallocate }, 64, 16, 0);
    let (mut config, mut volumes) = ([0; BLOCK_BYTES], [0; BLOCK_BYTES]);
    write_config(&crate::membership(), &mut config);
    write_volumes(&crate::volumes(), &mut volumes);
    let mut leases = [0; BLOCK_BYTES];
    write_write_leases(&crate::write_leases(), &mut leases);
    let several = [
        record(Kind::Write, 8, 1, 1),
        zero(true),
        record(Kind::Write, 3, 2, 2),
        zero(false),
    ];
    let batches: [(&[Descriptor], &[u8]); 6] = [
        (&several, b"data"),
        (&[record(Kind::Epoch, 0, 1, 1)], &config),
        (&[record(Kind::Membership, 0, 1, 1)], &config),
        (&[record(Kind::Demote, 0, 0, 0)], &[]),
        (&[record(Kind::Volumes, 0, 1, 1)], &volumes),
        (&[record(Kind::Volumes, WRITE_LEASES_BLOCK, 1, 1)], &leases),
    ];
    let place = Place {
        uuid: ResourceUuid(1),
        history: HistoryId(1),
        epoch: Epoch(2),
        prev: RecordId {
            epoch: Epoch(1),
            seq: Seq(5),
        },
        prev_blocks: 3,
        prev_checksum: 4,
        committed: Seq(5),
    };
    let seed = |(records, payload): (&[Descriptor], &[u8])| {
        let blocks: u32 = records.iter().map(Descriptor::payload_blocks).sum();
        let mut bytes = vec![0; (1 + blocks as usize) * BLOCK_BYTES];
        bytes[BLOCK_BYTES..][..payload.len()].copy_from_slice(payload);
        make(records, &place, &mut bytes);
        let (head, payload) = bytes.split_at(BLOCK_BYTES);
        crate::joined(&[head, payload].map(crate::without_zeroes))
    };
    batches.map(seed).to_vec()
}
