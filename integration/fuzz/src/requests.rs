//! Fuzzes the server's parser for NBD requests.

use repl_nbd::protocol::{CommandFlags, Cookie, PAYLOAD_BYTES_MAX, UNFRAGMENTED_BYTES_MAX};
use repl_nbd::wire::{extended_request, request};
use repl_nbd::{ExportIndex, Headers, Limits, Op, Session, Terms, TransmissionEvent};

const SIZE_BYTES: u64 = 8192;

/// Feeds `input` to a session in chunks of `step` bytes, and returns its events. Write payloads are
/// skipped.
pub fn serve(
    session: &mut Session,
    size_bytes: u64,
    input: &[u8],
    step: usize,
) -> Vec<TransmissionEvent> {
    let mut events = Vec::new();
    let mut payload_bytes = 0;
    for mut piece in input.chunks(step.max(1)) {
        loop {
            let payload = piece.len().min(payload_bytes);
            payload_bytes -= payload;
            piece = &piece[payload..];
            if payload_bytes > 0 {
                break;
            }
            let (taken, event) = session.next_request(piece);
            piece = &piece[taken..];
            if event == TransmissionEvent::NeedInput {
                assert!(piece.is_empty());
                break;
            }
            events.push(event);
            match event {
                TransmissionEvent::Disconnect | TransmissionEvent::Fatal(_) => return events,
                TransmissionEvent::Request(request) => {
                    payload_bytes = judge(request.op, size_bytes, session.terms());
                }
                _ => {}
            }
        }
    }
    events
}

/// Checks that an accepted request is within the export and within the length limits. Returns the
/// size of its payload.
fn judge(op: Op, size_bytes: u64, terms: Terms) -> usize {
    let (offset, len) = match op {
        Op::Flush => return 0,
        Op::Read { offset, len, whole } => {
            assert!(
                len <= if whole {
                    UNFRAGMENTED_BYTES_MAX
                } else {
                    PAYLOAD_BYTES_MAX
                }
            );
            (offset, len.into())
        }
        Op::Write { offset, len, .. } => {
            assert!(len <= PAYLOAD_BYTES_MAX && !terms.read_only);
            (offset, len.into())
        }
        Op::BlockStatus { offset, len, .. } => {
            assert!(terms.allocation);
            (offset, len)
        }
        Op::Trim { offset, len, .. } | Op::WriteZeroes { offset, len, .. } => {
            assert!(!terms.read_only);
            (offset, len)
        }
    };
    assert!(len > 0 && offset <= size_bytes && len <= size_bytes - offset);
    if matches!(op, Op::Write { .. }) {
        len as usize
    } else {
        0
    }
}

/// Parses a client's requests. The first byte selects the negotiated terms and the chunk size.
pub fn check(input: &[u8]) {
    let Some((&how, input)) = input.split_first() else {
        return;
    };
    let terms = Terms {
        headers: match how & 3 {
            0 => Headers::Simple,
            1 => Headers::Structured,
            _ => Headers::Extended,
        },
        allocation: how & 5 == 5 || how & 6 == 6,
        read_only: how & 8 == 8,
    };
    let heard = |step| {
        let limits = Limits::default();
        let mut session = Session::transmitting_on(ExportIndex(0), SIZE_BYTES, terms, limits);
        serve(&mut session, SIZE_BYTES, input, step)
    };
    assert_eq!(heard(1 + usize::from(how >> 4)), heard(input.len()));
}

/// Returns every command, and writes that the server rejects.
pub fn seeds() -> Vec<Vec<u8>> {
    let send = |command, offset, len| {
        request(
            command,
            CommandFlags::FUA,
            Cookie(u64::from(command)),
            offset,
            len,
        )
        .to_vec()
    };
    let write = |offset| [send(1, offset, 9), b"some data".to_vec()].concat();
    let all: Vec<_> = [0, 3, 4, 5, 6, 7, 2].map(|c| send(c, 512, 1024)).concat();
    let extended = |command, flags, len| {
        let flags = CommandFlags::from_wire(flags);
        extended_request(command, flags, Cookie(7), 512, len)
    };
    // BLOCK_STATUS of 4096 bytes, for context 1.
    let status = [
        &extended(7, 32, 12)[..],
        &[0, 0, 0, 0, 0, 0, 16, 0, 0, 0, 0, 1],
    ]
    .concat();
    let long = [
        extended(0, 0, 1024),
        extended(4, 0, 1 << 40),
        extended(6, 0, 4096),
    ]
    .concat();
    vec![
        [vec![0xb5], write(512), all.clone()].concat(),
        [vec![0x50], write(SIZE_BYTES), send(0, 0, 1)].concat(),
        [vec![0x5d], write(512), all].concat(),
        [
            &[0x96][..],
            &extended(1, 32, 9),
            b"some data",
            &status,
            &long,
        ]
        .concat(),
    ]
}
