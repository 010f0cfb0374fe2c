//! Extended headers: 64-bit lengths, the PAYLOAD_LEN flag, and the offset in every reply.

use super::*;

const STATUS_PAYLOAD: (u16, u16) = (STATUS, PAYLOAD_LEN);

fn status_payload(len: u64, contexts: &[u32]) -> Vec<u8> {
    let contexts = contexts.iter().flat_map(|id| big_endian(u64::from(*id), 4));
    [big_endian(len, 8), contexts.collect()].concat()
}

#[test]
fn all_commands_are_served_with_extended_headers() {
    let served = Served::new();
    let mut raw = Raw::open_extended(&served.socket, b"db");
    for (offset, len) in [(0, 1), (4095, 70_000), (MIB + 1, 3 * MIB)] {
        let data = vec![offset as u8 | 1; len as usize];
        // QEMU's client omits PAYLOAD_LEN on writes.
        for flags in [0, PAYLOAD_LEN, PAYLOAD_LEN | FUA] {
            let answer = raw.call_extended((WRITE, flags), (offset, len), &data);
            assert_eq!(answer.error, 0);
        }
        assert_eq!(raw.call_extended((READ, 0), (offset, len), &[]).data, data);
    }
    let whole = raw.call_extended((READ, DF), (MIB + 1, MIB), &[]);
    assert_eq!(whole.content_chunks, 1);
    for command in [TRIM, CACHE, ZEROES, FLUSH] {
        let answer = raw.call_extended((command, FUA), (MIB, MIB), &[]);
        assert_eq!(answer.error, 0, "{command}");
    }
    assert_eq!(raw.call_extended((READ, 0), (MIB, 9), &[]).data, [0; 9]);
    // BLOCK_STATUS returns the same extents with and without a payload that selects the context.
    let plain = raw.call_extended((STATUS, 0), (2 * MIB, 2 * MIB), &[]);
    assert_eq!(plain.extents.iter().map(|e| e.0).sum::<u64>(), 2 * MIB);
    let payload = status_payload(2 * MIB, &[1]);
    let named = raw.call_extended(STATUS_PAYLOAD, (2 * MIB, 12), &payload);
    assert_eq!(named.extents, plain.extents);
    drop(raw);
    served.stop_and_compare();
}

#[test]
fn lengths_of_64_bits_are_not_cut_off() {
    let served = Served::new();
    let mut raw = Raw::open_extended(&served.socket, b"db");
    raw.call_extended((WRITE, PAYLOAD_LEN), (0, 5), b"still");
    for len in [1 << 32, (1 << 32) + 1, 8 << 40, u64::MAX] {
        for (command, error) in [
            (READ, INVAL),
            (TRIM, INVAL),
            (ZEROES, NOSPC),
            (STATUS, INVAL),
        ] {
            let answer = raw.call_extended((command, 0), (0, len), &[]);
            assert_eq!(answer.error, error, "{command} of {len}");
            assert!(!answer.text.is_empty());
        }
    }
    assert_eq!(raw.call_extended((READ, 0), (0, 5), &[]).data, b"still");
    drop(raw);
    served.stop_and_compare();
}

#[test]
fn unexpected_payloads_are_consumed_and_rejected() {
    let served = Served::new();
    let mut raw = Raw::open_extended(&served.socket, b"db");
    for len in [1, 12, 4096, 100_000] {
        let payload = vec![0x25; len as usize];
        for command in [READ, FLUSH, TRIM, CACHE, ZEROES, STATUS, RESIZE, 77] {
            raw.send_extended((command, PAYLOAD_LEN), 1, (0, len));
            raw.send(&payload);
            assert_eq!(raw.reply(|_| (0, 0)).1.error, INVAL, "{command} with {len}");
        }
    }
    for contexts in [&[][..], &[0], &[2], &[1, 1], &[1, 2]] {
        let payload = status_payload(4096, contexts);
        let answer = raw.call_extended(STATUS_PAYLOAD, (0, payload.len() as u64), &payload);
        assert_eq!(answer.error, INVAL, "{contexts:?}");
    }
    let past = vec![1; 4096];
    let answer = raw.call_extended((WRITE, PAYLOAD_LEN), (DB_BYTES - 1, 4096), &past);
    assert_eq!(answer.error, NOSPC);
    assert_eq!(raw.call_extended((READ, 0), (0, 9), &[]).data, [0; 9]);
    // A payload above the limit closes the connection.
    for (request, len) in [
        ((WRITE, PAYLOAD_LEN), 32 * MIB + 1),
        ((READ, PAYLOAD_LEN), 1 << 40),
    ] {
        let mut raw = Raw::open_extended(&served.socket, b"db");
        raw.send_extended(request, 1, (0, len));
        raw.assert_closed();
    }
    drop(raw);
    served.stop_and_compare();
}

#[test]
fn extended_headers_cannot_be_downgraded() {
    let served = Served::new();
    let mut raw = Raw::new(&served.socket);
    assert_eq!(raw.ask(STRUCTURED_REPLY, b""), [ACK]);
    assert_eq!(raw.ask(EXTENDED_HEADERS, b""), [ACK]);
    assert_eq!(raw.ask(STRUCTURED_REPLY, b""), [EXT_HEADER_REQD]);
    raw.send_option(EXPORT_NAME, b"db");
    raw.assert_closed();
    let mut raw = Raw::open_extended(&served.socket, b"db");
    // A compact header is invalid after extended headers were negotiated.
    raw.send_request(FLUSH, 0, 1, (0, 0));
    raw.send(&[0; 4]);
    raw.assert_closed();
    served.stop_and_compare();
}
