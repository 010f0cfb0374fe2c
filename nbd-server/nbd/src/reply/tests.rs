use super::*;
use crate::protocol::{STATE_HOLE, STATE_ZERO};

const ECHO: Echo = Echo {
    cookie: Cookie(0x0102_0304_0506_0708),
    offset: 0x1112_1314_1516_1718,
};

fn encoded(head: &Head) -> Vec<u8> {
    encoded_as(Headers::Structured, head)
}

fn encoded_as(headers: Headers, head: &Head) -> Vec<u8> {
    let mut bytes = vec![0xaa; HEAD_BYTES_MAX];
    let length = head.encode(headers, ECHO, &mut bytes);
    assert_eq!(head.bytes(headers), length);
    assert!(bytes[length..].iter().all(|&byte| byte == 0xaa));
    bytes.truncate(length);
    bytes
}

fn chunk(flags: u8, chunk: [u8; 2], len: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0x66, 0x8e, 0x33, 0xef, 0, flags, chunk[0], chunk[1]];
    bytes.extend([1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0, len]);
    bytes.extend_from_slice(payload);
    bytes
}

#[test]
fn heads_are_encoded_as_specified() {
    let (offset, len) = (0x1000, 512);
    let data = |last| Head::Data { offset, len, last };
    let at = [0, 0, 0, 0, 0, 0, 0x10, 0];
    let mut expected = chunk(0, [0, 1], 8, &at);
    expected[18] = 2; // 512 + 8 bytes of payload
    assert_eq!(encoded(&data(false)), expected);
    expected[5] = 1;
    assert_eq!(encoded(&data(true)), expected);

    let hole = Head::Hole {
        offset,
        len,
        last: false,
    };
    let payload = [&at[..], &[0, 0, 2, 0]].concat();
    assert_eq!(encoded(&hole), chunk(0, [0, 2], 12, &payload));
    assert_eq!(encoded(&Head::Done), chunk(1, [0, 0], 0, &[]));

    let error = Head::Error {
        error: NbdError::NoSpc,
        text: "full",
    };
    let payload = [0, 0, 0, 28, 0, 4, b'f', b'u', b'l', b'l'];
    assert_eq!(encoded(&error), chunk(1, [0x80, 1], 10, &payload));

    let mut extents = Extents::new();
    for (len, status) in [(512, STATE_HOLE | STATE_ZERO), (1, 0)] {
        extents.push(Extent { len, status });
    }
    let payload = [0, 0, 0, 1, 0, 0, 2, 0, 0, 0, 0, 3, 0, 0, 0, 1, 0, 0, 0, 0];
    let status = Head::Status(Box::new(extents));
    assert_eq!(encoded(&status), chunk(1, [0, 5], 20, &payload));

    let simple = encoded(&Head::Simple(Err(NbdError::Io)));
    assert_eq!(simple, simple_reply(ECHO.cookie, Err(NbdError::Io)));
}

#[test]
fn the_longest_heads_have_a_bound() {
    let extent = Extent { len: 1, status: 0 };
    let extents: Extents = std::iter::repeat_n(extent, EXTENTS_MAX).collect();
    let status = Head::Status(Box::new(extents));
    assert_eq!(status.bytes(Headers::Extended), HEAD_BYTES_MAX);
    assert!(status.bytes(Headers::Structured) < HEAD_BYTES_MAX);
    let text: &'static str = Box::leak("\u{e4}".repeat(1000).into_boxed_str());
    let error = NbdError::Io;
    let bytes = encoded(&Head::Error { error, text });
    assert_eq!(bytes.len(), 26 + TEXT_BYTES_MAX);
    assert!(std::str::from_utf8(&bytes[26..]).is_ok());
}

#[test]
fn extended_headers_repeat_the_offset_and_have_longer_lengths() {
    let encoded = |head: &Head| encoded_as(Headers::Extended, head);
    let chunk = |flags: u8, chunk: [u8; 2], len: u16, payload: &[u8]| {
        let mut bytes = vec![0x6e, 0x8a, 0x27, 0x8c, 0, flags, chunk[0], chunk[1]];
        bytes.extend([
            1, 2, 3, 4, 5, 6, 7, 8, 0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17, 0x18,
        ]);
        bytes.extend(U64::from(u64::from(len)).as_bytes());
        bytes.extend_from_slice(payload);
        bytes
    };
    assert_eq!(encoded(&Head::Done), chunk(1, [0, 0], 0, &[]));
    let (offset, len, last) = (0x1000, 512, false);
    let at = [0, 0, 0, 0, 0, 0, 0x10, 0];
    let data = Head::Data { offset, len, last };
    assert_eq!(encoded(&data), chunk(0, [0, 1], 520, &at));
    let mut extents = Extents::new();
    for (len, status) in [(1 << 40, STATE_HOLE | STATE_ZERO), (1, 0)] {
        extents.push(Extent { len, status });
    }
    let payload = [
        [0, 0, 0, 1, 0, 0, 0, 2],
        [0, 0, 1, 0, 0, 0, 0, 0],
        [0, 0, 0, 0, 0, 0, 0, 3],
        [0, 0, 0, 0, 0, 0, 0, 1],
        [0; 8],
    ];
    let status = Head::Status(Box::new(extents));
    assert_eq!(encoded(&status), chunk(1, [0, 6], 40, &payload.concat()));
}
