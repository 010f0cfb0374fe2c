use zerocopy::IntoBytes;

use super::TransmissionEvent as E;
use super::*;
use crate::wire::{extended_request, request};

const SIZE: u64 = 1 << 30;
const MIB: u32 = 1 << 20;

const FUA: u16 = 1;
const NO_HOLE: u16 = 2;

const READ: u16 = 0;
const WRITE: u16 = 1;
const DISC: u16 = 2;
const FLUSH: u16 = 3;
const TRIM: u16 = 4;
const CACHE: u16 = 5;
const ZEROES: u16 = 6;
const STATUS: u16 = 7;

const DF: u16 = 4;
const REQ_ONE: u16 = 8;
const FAST_ZERO: u16 = 16;

const PAYLOAD_LEN: u16 = 32;

fn phase() -> Transmission {
    Transmission::new(SIZE, Terms::default(), 64 << 20)
}

/// Returns a transmission phase with structured replies and `base:allocation`.
fn structured_phase() -> Transmission {
    let terms = Terms {
        headers: Headers::Structured,
        allocation: true,
        ..Terms::default()
    };
    Transmission::new(SIZE, terms, 64 << 20)
}

fn bytes(command: u16, flags: u16, offset: u64, len: u32) -> [u8; REQUEST_BYTES] {
    request(
        command,
        CommandFlags::from_wire(flags),
        Cookie(0xc00c1e),
        offset,
        len,
    )
}

/// Returns the event for a request without a payload.
fn decode(command: u16, flags: u16, offset: u64, len: u32) -> E {
    decode_in(&mut phase(), command, flags, (offset, len))
}

fn decode_in(phase: &mut Transmission, command: u16, flags: u16, (offset, len): (u64, u32)) -> E {
    let (taken, event) = phase.step(&bytes(command, flags, offset, len));
    assert_eq!(taken, REQUEST_BYTES);
    event
}

/// Returns the event for a request that is rejected after a payload of `payload_bytes`.
fn decode_with_payload(request: &[u8], payload_bytes: u32) -> E {
    decode_with_payload_in(&mut phase(), request, payload_bytes)
}

fn decode_with_payload_in(phase: &mut Transmission, request: &[u8], payload_bytes: u32) -> E {
    let (_, event) = phase.step(request);
    if payload_bytes == 0 {
        return event;
    }
    assert_eq!(event, E::NeedInput);
    let payload = vec![0x25; payload_bytes as usize];
    let most = payload.len() - 1;
    assert_eq!(phase.step(&payload[..most]), (most, E::NeedInput));
    let (taken, event) = phase.step(&payload[most..]);
    assert_eq!(taken, 1);
    event
}

fn echo(offset: u64) -> Echo {
    let cookie = Cookie(0xc00c1e);
    Echo { cookie, offset }
}

fn accepted(op: Op) -> E {
    let offset = match op {
        Op::Flush => 0,
        Op::Read { offset, .. }
        | Op::Write { offset, .. }
        | Op::Trim { offset, .. }
        | Op::WriteZeroes { offset, .. }
        | Op::BlockStatus { offset, .. } => offset,
    };
    let echo = echo(offset);
    E::Request(Request { echo, op })
}

fn done(offset: u64) -> E {
    let echo = echo(offset);
    E::Done { echo }
}

/// Returns the error of a rejection that has the right cookie and a message.
fn error_of(event: E) -> Option<NbdError> {
    match event {
        E::Reject {
            echo: Echo {
                cookie: Cookie(0xc00c1e),
                ..
            },
            error,
            text,
        } if !text.is_empty() => Some(error),
        _ => None,
    }
}

fn read(offset: u64, len: u32) -> E {
    let whole = false;
    accepted(Op::Read { offset, len, whole })
}

#[test]
fn requests_within_the_export_become_operations() {
    let (offset, len, fua, no_hole) = (SIZE - 512, 512, false, false);
    let bytes = 512;
    let cases = [
        (READ, 0, read(offset, bytes)),
        (READ, FUA, read(offset, bytes)),
        (
            WRITE,
            0,
            accepted(Op::Write {
                offset,
                len: bytes,
                fua,
            }),
        ),
        (
            WRITE,
            FUA,
            accepted(Op::Write {
                offset,
                len: bytes,
                fua: true,
            }),
        ),
        (TRIM, 0, accepted(Op::Trim { offset, len, fua })),
        (
            TRIM,
            FUA,
            accepted(Op::Trim {
                offset,
                len,
                fua: true,
            }),
        ),
        (
            ZEROES,
            0,
            accepted(Op::WriteZeroes {
                offset,
                len,
                fua,
                no_hole,
            }),
        ),
        (
            ZEROES,
            NO_HOLE,
            accepted(Op::WriteZeroes {
                offset,
                len,
                fua,
                no_hole: true,
            }),
        ),
        (
            ZEROES,
            FUA,
            accepted(Op::WriteZeroes {
                offset,
                len,
                fua: true,
                no_hole,
            }),
        ),
    ];
    for (command, flags, event) in cases {
        assert_eq!(decode(command, flags, offset, bytes), event);
    }
    assert_eq!(decode(FLUSH, 0, 0, 0), accepted(Op::Flush));
    assert_eq!(decode(FLUSH, FUA, 0, 0), accepted(Op::Flush));
}

#[test]
fn byte_granular_requests_are_served() {
    assert_eq!(decode(READ, 0, 1, 1), read(1, 1));
    let op = Op::Write {
        offset: 4095,
        len: 2,
        fua: false,
    };
    assert_eq!(decode(WRITE, 0, 4095, 2), accepted(op));
}

#[test]
fn flush_ignores_its_reserved_fields() {
    let echo = echo(u64::MAX);
    let op = Op::Flush;
    let event = decode(FLUSH, 0, u64::MAX, u32::MAX);
    assert_eq!(event, E::Request(Request { echo, op }));
}

#[test]
fn ranges_past_the_end_get_the_error_of_their_command() {
    let ranges = [
        (SIZE - 511, 512),
        (SIZE, 1),
        (SIZE + 1, 0),
        (u64::MAX - 511, 512),
        (u64::MAX, 1),
    ];
    for (offset, len) in ranges {
        for (command, error, payload_bytes) in [
            (READ, NbdError::Inval, 0),
            (WRITE, NbdError::NoSpc, len),
            (TRIM, NbdError::Inval, 0),
            (ZEROES, NbdError::NoSpc, 0),
        ] {
            let event = decode_with_payload(&bytes(command, 0, offset, len), payload_bytes);
            assert_eq!(error_of(event), Some(error), "{command} at {offset}+{len}");
        }
    }
}

#[test]
fn payloads_over_the_maximum_are_rejected_and_skipped_or_fatal() {
    let max = 32 * MIB;
    assert_eq!(decode(READ, 0, 0, max), read(0, max));
    let op = Op::Write {
        offset: 0,
        len: max,
        fua: false,
    };
    assert_eq!(decode(WRITE, 0, 0, max), accepted(op));
    for len in [max + 1, max + 512, 64 * MIB] {
        assert_eq!(error_of(decode(READ, 0, 0, len)), Some(NbdError::Inval));
        let event = decode_with_payload(&bytes(WRITE, 0, 0, len), len);
        assert_eq!(error_of(event), Some(NbdError::Inval));
    }
    for len in [64 * MIB + 1, 0xffff_fe00, u32::MAX] {
        assert_eq!(error_of(decode(READ, 0, 0, len)), Some(NbdError::Inval));
        for flags in [0, 0x80] {
            let reason = FatalReason::PayloadTooLong { len: len.into() };
            assert_eq!(decode(WRITE, flags, 0, len), E::Fatal(reason));
        }
    }
}

#[test]
fn a_small_skip_limit_does_not_cut_into_what_is_served() {
    let len = 32 * MIB;
    let (_, event) = Transmission::new(SIZE, Terms::default(), 0).step(&bytes(WRITE, 0, 0, len));
    assert_eq!(
        event,
        accepted(Op::Write {
            offset: 0,
            len,
            fua: false
        })
    );
}

#[test]
fn trims_and_zeroes_may_be_longer_than_any_payload() {
    let (size, len) = (8 << 30, u32::MAX - 511);
    for command in [TRIM, ZEROES] {
        let (_, event) =
            Transmission::new(size, Terms::default(), 0).step(&bytes(command, 0, 512, len));
        assert!(matches!(event, E::Request(_)), "{event:?}");
        let (_, event) =
            Transmission::new(u64::from(len), Terms::default(), 0).step(&bytes(command, 0, 1, len));
        assert!(matches!(event, E::Reject { .. }), "{event:?}");
    }
}

#[test]
fn flags_that_do_not_belong_to_the_command_are_invalid() {
    let own = |command| match command {
        READ => DF,
        ZEROES => NO_HOLE | FAST_ZERO,
        STATUS => REQ_ONE,
        _ => 0,
    };
    for command in [READ, WRITE, FLUSH, TRIM, CACHE, ZEROES, STATUS] {
        for bit in 0..16 {
            let flag = 1 << bit;
            if flag == FUA || own(command) & flag != 0 {
                continue;
            }
            let payload_bytes = if command == WRITE { 512 } else { 0 };
            for flags in [flag, flag | FUA, flag | own(command)] {
                let request = bytes(command, flags, 0, 512);
                let event =
                    decode_with_payload_in(&mut structured_phase(), &request, payload_bytes);
                assert_eq!(
                    error_of(event),
                    Some(NbdError::Inval),
                    "{command} {flags:#x}"
                );
            }
        }
        let payload_bytes = if command == WRITE { 512 } else { 0 };
        for flags in [0, FUA, own(command), FUA | own(command)] {
            let event = decode_in(&mut structured_phase(), command, flags, (0, 512));
            let good = matches!(event, E::Request(_) | E::Done { .. });
            assert!(good, "{command} {flags:#x} {payload_bytes} {event:?}");
        }
    }
}

#[test]
fn features_that_were_not_negotiated_are_invalid() {
    let error = |structured, allocation, command, flags| {
        let headers = if structured {
            Headers::Structured
        } else {
            Headers::Simple
        };
        let terms = Terms {
            headers,
            allocation,
            ..Terms::default()
        };
        let mut phase = Transmission::new(SIZE, terms, 0);
        error_of(decode_in(&mut phase, command, flags, (0, 512)))
    };
    let invalid = Some(NbdError::Inval);
    assert_eq!(error(false, false, READ, DF), invalid);
    assert_eq!(error(true, false, READ, DF), None);
    for flags in [0, REQ_ONE] {
        assert_eq!(error(false, false, STATUS, flags), invalid);
        assert_eq!(error(true, false, STATUS, flags), invalid);
        assert_eq!(error(true, true, STATUS, flags), None);
    }
}

#[test]
fn reads_with_df_have_a_lower_limit() {
    let decode = |offset, len| decode_in(&mut structured_phase(), READ, DF, (offset, len));
    for len in [1, 65_536, MIB] {
        let (offset, whole) = (SIZE - u64::from(len), true);
        assert_eq!(
            decode(offset, len),
            accepted(Op::Read { offset, len, whole })
        );
    }
    assert_eq!(error_of(decode(0, MIB + 1)), Some(NbdError::Overflow));
    assert_eq!(error_of(decode(0, 32 * MIB)), Some(NbdError::Overflow));
    assert_eq!(error_of(decode(0, 32 * MIB + 1)), Some(NbdError::Inval));
    assert_eq!(error_of(decode(SIZE, 2 * MIB)), Some(NbdError::Inval));
}

#[test]
fn the_status_of_any_range_of_the_export_may_be_asked_for() {
    let decode =
        |flags, offset, len| decode_in(&mut structured_phase(), STATUS, flags, (offset, len));
    for (flags, one) in [(0, false), (REQ_ONE, true)] {
        for (offset, len) in [(0, 1), (SIZE - 1, 1), (0, SIZE as u32), (4095, 70_000_000)] {
            let event = decode(flags, offset, len);
            let len = len.into();
            assert_eq!(event, accepted(Op::BlockStatus { offset, len, one }));
        }
        for (offset, len) in [
            (0, 0),
            (SIZE, 0),
            (SIZE, 1),
            (1, SIZE as u32),
            (0, u32::MAX),
            (0, u32::MAX - 511),
            (u64::MAX, 1),
            (u64::MAX - 511, 512),
        ] {
            let error = error_of(decode(flags, offset, len));
            assert_eq!(error, Some(NbdError::Inval), "{offset}+{len}");
        }
    }
    // The maximum length is valid on an export that is large enough.
    let terms = Terms {
        headers: Headers::Structured,
        allocation: true,
        ..Terms::default()
    };
    for len in [u32::MAX, u32::MAX - 511] {
        let mut phase = Transmission::new(8 << 30, terms, 0);
        let event = decode_in(&mut phase, STATUS, 0, (512, len));
        let (offset, len, one) = (512, len.into(), false);
        assert_eq!(event, accepted(Op::BlockStatus { offset, len, one }));
    }
}

#[test]
fn cache_has_an_answer_and_no_effect() {
    for (offset, len) in [(0, 0), (0, 1), (SIZE - 7, 7), (0, SIZE as u32), (SIZE, 0)] {
        assert_eq!(decode(CACHE, 0, offset, len), done(offset));
        assert_eq!(decode(CACHE, FUA, offset, len), done(offset));
    }
    for (offset, len) in [(SIZE, 1), (0, u32::MAX), (u64::MAX - 511, 512)] {
        let error = error_of(decode(CACHE, 0, offset, len));
        assert_eq!(error, Some(NbdError::Inval), "{offset}+{len}");
    }
}

#[test]
fn commands_that_are_not_offered_are_invalid_and_have_no_payload() {
    for command in [8, 9, 100, u16::MAX] {
        assert_eq!(error_of(decode(command, 0, 0, 512)), Some(NbdError::Inval));
        assert_eq!(
            error_of(decode(command, 0, u64::MAX, u32::MAX)),
            Some(NbdError::Inval)
        );
    }
}

#[test]
fn zero_length_requests_succeed_at_once() {
    for command in [READ, WRITE, TRIM, ZEROES] {
        for offset in [0, 7, SIZE] {
            assert_eq!(decode(command, FUA, offset, 0), done(offset));
        }
    }
}

#[test]
fn an_empty_export_has_no_byte_to_read() {
    let (_, event) = Transmission::new(0, Terms::default(), 0).step(&bytes(READ, 0, 0, 1));
    assert_eq!(error_of(event), Some(NbdError::Inval));
}

#[test]
fn a_request_without_its_magic_number_is_fatal_for_good() {
    let mut phase = phase();
    let mut garbage = bytes(READ, 0, 0, 512);
    garbage[0] ^= 0x80;
    let (_, event) = phase.step(&garbage);
    assert_eq!(event, E::Fatal(FatalReason::BadMagic(0xa560_9513)));
    assert_eq!(phase.step(&bytes(READ, 0, 0, 512)), (0, event));
}

#[test]
fn nothing_is_taken_after_disc() {
    let mut phase = phase();
    let input = [
        bytes(WRITE, 0, 0, 0),
        bytes(DISC, 0xffff, 1, 1),
        bytes(READ, 0, 0, 1),
    ]
    .concat();
    assert_eq!(phase.step(&input), (28, done(0)));
    assert_eq!(phase.step(&input[28..]), (28, E::Disconnect));
    assert_eq!(phase.step(&input[56..]), (0, E::Disconnect));
}

#[test]
fn a_rejected_write_is_answered_after_its_payload_however_that_arrives() {
    let payload = bytes(DISC, 0, 0, 0).repeat(20);
    let len = payload.len() as u32;
    let input = [
        &bytes(WRITE, 0, SIZE, len)[..],
        &payload,
        &bytes(READ, 0, 0, 9),
    ]
    .concat();
    for piece_bytes in [1, 2, 27, 28, 29, 100, input.len()] {
        let mut phase = phase();
        let mut events = Vec::new();
        for piece in input.chunks(piece_bytes) {
            let mut rest = piece;
            loop {
                let (taken, event) = phase.step(rest);
                rest = &rest[taken..];
                match event {
                    E::NeedInput => break,
                    event => events.push(event),
                }
            }
            assert!(rest.is_empty());
        }
        assert_eq!(events.len(), 2, "pieces of {piece_bytes}");
        assert_eq!(error_of(events[0]), Some(NbdError::NoSpc));
        assert_eq!(events[1], read(0, 9));
    }
}

#[test]
fn after_an_accepted_write_the_payload_is_left_to_the_caller() {
    let mut phase = phase();
    let input = [&bytes(WRITE, 0, 0, 5)[..], b"abcde", &bytes(READ, 0, 0, 9)].concat();
    let (taken, event) = phase.step(&input);
    assert_eq!(
        (taken, event),
        (
            28,
            accepted(Op::Write {
                offset: 0,
                len: 5,
                fua: false
            })
        )
    );
    let (taken, event) = phase.step(&input[28 + 5..]);
    assert_eq!((taken, event), (28, read(0, 9)));
}

fn extended_phase(size_bytes: u64) -> Transmission {
    let terms = Terms {
        headers: Headers::Extended,
        allocation: true,
        ..Terms::default()
    };
    Transmission::new(size_bytes, terms, 64 << 20)
}

/// Returns the event for a request with an extended header. Checks that all input is consumed, and
/// that the event is the same when the input arrives byte by byte.
fn decode_extended(command: u16, flags: u16, (offset, len): (u64, u64), payload: &[u8]) -> E {
    const HUGE: u64 = 1 << 62;
    let flags = CommandFlags::from_wire(flags);
    let head = extended_request(command, flags, Cookie(0xc00c1e), offset, len);
    let input = [&head, payload].concat();
    let (taken, event) = extended_phase(HUGE).step(&input);
    assert_eq!(taken, input.len());
    let mut slow = extended_phase(HUGE);
    for byte in &input[..input.len() - 1] {
        assert_eq!(slow.step(&[*byte]), (1, E::NeedInput));
    }
    assert_eq!(slow.step(&input[input.len() - 1..]), (1, event));
    event
}

#[test]
fn with_extended_headers_commands_without_data_may_have_any_length() {
    let (offset, len, fua, no_hole, one) = (1 << 40, 8 << 40, false, false, false);
    let decode = |command| decode_extended(command, 0, (offset, len), &[]);
    assert_eq!(decode(TRIM), accepted(Op::Trim { offset, len, fua }));
    let op = Op::WriteZeroes {
        offset,
        len,
        fua,
        no_hole,
    };
    assert_eq!(decode(ZEROES), accepted(op));
    assert_eq!(
        decode(STATUS),
        accepted(Op::BlockStatus { offset, len, one })
    );
    assert_eq!(decode(CACHE), done(offset));
    // A length must not become valid by being truncated to 32 bits.
    for len in [(1 << 32) + 512, (32 << 20) + 1, u64::MAX] {
        let event = decode_extended(READ, 0, (0, len), &[]);
        assert_eq!(error_of(event), Some(NbdError::Inval), "{len}");
    }
    for (command, error) in [(TRIM, NbdError::Inval), (ZEROES, NbdError::NoSpc)] {
        let event = decode_extended(command, 0, (512, u64::MAX - 511), &[]);
        assert_eq!(error_of(event), Some(error));
    }
}

#[test]
fn with_extended_headers_a_flag_says_whether_there_is_a_payload() {
    let mut phase = extended_phase(SIZE);
    let request = |command, flags, len| {
        extended_request(command, CommandFlags::from_wire(flags), Cookie(1), 0, len)
    };
    // The payload of a WRITE is left to the caller.
    let (taken, event) = phase.step(&[&request(WRITE, PAYLOAD_LEN, 5)[..], b"abcde"].concat());
    assert_eq!(taken, 32);
    assert!(matches!(
        event,
        E::Request(Request {
            op: Op::Write { len: 5, .. },
            ..
        })
    ));
    // The payload of any other command is discarded.
    for command in [READ, FLUSH, TRIM, CACHE, ZEROES, STATUS, 8, 99] {
        for payload in [1, 11, 13, 4096] {
            let event = decode_extended(
                command,
                PAYLOAD_LEN,
                (0, payload),
                &vec![0x21; payload as usize],
            );
            assert_eq!(error_of(event), Some(NbdError::Inval), "{command}");
        }
        let long = request(command, PAYLOAD_LEN, (32 << 20) + 1);
        let (_, event) = extended_phase(SIZE).step(&long);
        let reason = FatalReason::PayloadTooLong {
            len: (32 << 20) + 1,
        };
        assert_eq!(event, E::Fatal(reason));
    }
    // A WRITE has a payload even without the flag.
    let (_, event) = phase.step(&request(WRITE, 0, 5));
    assert!(matches!(event, E::Request(_)));
    // A compact header is not accepted.
    let (_, event) =
        extended_phase(SIZE).step(&[bytes(READ, 0, 0, 1), bytes(READ, 0, 0, 1)].concat());
    assert_eq!(event, E::Fatal(FatalReason::BadMagic(0x2560_9513)));
}

#[test]
fn block_status_may_list_its_context_in_a_payload() {
    let decode = |len: u64, context: u32, flags| {
        let payload = StatusPayload {
            len: len.into(),
            context: context.into(),
        };
        let payload = payload.as_bytes();
        decode_extended(STATUS, PAYLOAD_LEN | flags, (4096, 12), payload)
    };
    let (offset, len) = (4096, 8 << 40);
    for (flags, one) in [(0, false), (REQ_ONE, true)] {
        assert_eq!(
            decode(len, 1, flags),
            accepted(Op::BlockStatus { offset, len, one })
        );
    }
    for (len, context, flags) in [
        (len, 0, 0),
        (len, 2, 0),
        (0, 1, 0),
        (u64::MAX, 1, 0),
        (len, 1, DF),
    ] {
        assert_eq!(error_of(decode(len, context, flags)), Some(NbdError::Inval));
    }
    // Listing the context twice is invalid.
    let payload = [0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 1, 0, 0, 0, 1];
    let event = decode_extended(STATUS, PAYLOAD_LEN, (0, 16), &payload);
    assert_eq!(error_of(event), Some(NbdError::Inval));
}

#[test]
fn nothing_changes_a_read_only_export() {
    for headers in [Headers::Simple, Headers::Structured] {
        let terms = Terms {
            headers,
            read_only: true,
            ..Terms::default()
        };
        let mut phase = Transmission::new(SIZE, terms, 0);
        for (command, payload_bytes) in [(WRITE, 4096), (TRIM, 0), (ZEROES, 0)] {
            for offset in [0, SIZE] {
                let request = bytes(command, FUA, offset, 4096);
                let event = decode_with_payload_in(&mut phase, &request, payload_bytes);
                assert_eq!(error_of(event), Some(NbdError::Perm), "{command}");
            }
        }
        assert_eq!(decode_in(&mut phase, READ, 0, (7, 9)), read(7, 9));
        assert_eq!(decode_in(&mut phase, FLUSH, 0, (0, 0)), accepted(Op::Flush));
    }
}
