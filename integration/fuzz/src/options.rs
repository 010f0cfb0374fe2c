//! Fuzzes the server's side of the NBD handshake, and the requests that follow it.

use repl_nbd::protocol::{CommandFlags, Cookie, EXPORT_NAME_ZEROES_BYTES, OPTION_MAGIC, OPTION_REPLY_MAGIC};
use repl_nbd::wire::{ExportNameReply, Greeting, OptionReplyHeader, extended_request, request};
use repl_nbd::{Export, ExportTable, Limits, NegotiationEvent, Session};

use crate::requests;

/// An upper bound on the size of the replies to one option, with these exports.
const ANSWER_BYTES_MAX: usize = 512;

const SIZES: [u64; 2] = [1 << 20, 8 << 30];

fn exports() -> ExportTable {
    let export = |name: &str, size_bytes| Export {
        name: name.to_owned(),
        size_bytes,
        trims: true,
        read_only: false,
    };
    let exports = vec![export("db", SIZES[0]), export("log", SIZES[1])];
    let mut table = ExportTable::new(exports, "pbx-b is Primary").expect("good names");
    table.set_serving(Ok(()));
    table
}

/// Returns the length of the first reply in `answers`, which must be complete.
fn answer_bytes(answers: &[u8]) -> usize {
    let header = size_of::<OptionReplyHeader>();
    if !answers.starts_with(&OPTION_REPLY_MAGIC.to_be_bytes()) {
        // The reply to EXPORT_NAME has no magic, and its zero padding is optional.
        let bytes = size_of::<ExportNameReply>();
        assert!([bytes, bytes + EXPORT_NAME_ZEROES_BYTES].contains(&answers.len()));
        return answers.len();
    }
    let bytes = answers[header - 4..header].try_into().expect("four bytes");
    header + u32::from_be_bytes(bytes) as usize
}

/// Feeds `input` to a server in chunks of `step` bytes. Returns the server's output, its
/// negotiation events, and the parsed requests as text.
fn serve(tls: bool, input: &[u8], step: usize) -> (Vec<u8>, Vec<NegotiationEvent>, String) {
    let new = if tls {
        Session::requiring_tls
    } else {
        Session::new
    };
    let (mut session, exports) = (new(Limits::default()), exports());
    let (mut output, mut events) = (Vec::new(), Vec::new());
    let (mut taken, mut there) = (0, 0);
    loop {
        let (bytes, event) = session.negotiate(&input[taken..there], &exports);
        taken += bytes;
        let mut answers = session.output();
        assert!(answers.len() <= ANSWER_BYTES_MAX);
        if output.is_empty() {
            answers = &answers[size_of::<Greeting>()..];
        }
        while !answers.is_empty() {
            answers = &answers[answer_bytes(answers)..];
        }
        output.extend_from_slice(session.output());
        session.advance_output(usize::MAX);
        match event {
            NegotiationEvent::Send => continue,
            NegotiationEvent::NeedInput => {
                assert_eq!(taken, there);
                if there == input.len() {
                    return (output, events, String::new());
                }
                there = input.len().min(there + step);
                continue;
            }
            _ => events.push(event),
        }
        match event {
            // Plaintext that follows STARTTLS is discarded.
            NegotiationEvent::StartTls => return (output, events, String::new()),
            NegotiationEvent::Transmission { export } => {
                let heard = requests::serve(&mut session, SIZES[export.0], &input[taken..], step);
                return (output, events, format!("{heard:?}"));
            }
            _ => return (output, events, String::new()),
        }
    }
}

/// Parses a client's handshake. The first byte selects whether TLS is required, and the chunk size.
pub fn check(input: &[u8]) {
    let Some((&how, input)) = input.split_first() else {
        return;
    };
    let tls = how & 1 == 1;
    let whole = serve(tls, input, input.len().max(1));
    assert_eq!(serve(tls, input, 1 + usize::from(how >> 1)), whole);
}

/// Returns every option, each after the options that it depends on.
pub fn seeds() -> Vec<Vec<u8>> {
    let option = |code: u32, data: &[u8]| {
        let bytes = u32::try_from(data.len()).expect("short data");
        let head = [OPTION_MAGIC.to_be_bytes().as_slice(), &code.to_be_bytes()].concat();
        [&head, bytes.to_be_bytes().as_slice(), data].concat()
    };
    let read = request(0, CommandFlags::NONE, Cookie(1), 0, 512);
    let extended = extended_request(4, CommandFlags::NONE, Cookie(1), 0, 1 << 20);
    let structured = option(8, b"");
    let contexts = b"\0\0\0\x02db\0\0\0\x01\0\0\0\x0fbase:allocation";
    let go = option(7, b"\0\0\0\x02db\0\x01\0\x03");
    let seed = |how: u8, flags: u8, options: &[&[u8]]| {
        [&[how, 0, 0, 0, flags], options.concat().as_slice()].concat()
    };
    vec![
        seed(6, 0, &[&option(1, b"db"), &read]),
        seed(
            6,
            3,
            &[
                &option(3, b""),
                &option(6, b"\0\0\0\0\0\0"),
                &option(2, b""),
            ],
        ),
        seed(
            6,
            3,
            &[
                &structured,
                &option(9, contexts),
                &option(10, contexts),
                &go,
                &read,
            ],
        ),
        seed(7, 3, &[&go, &option(5, b""), &go]),
        seed(
            6,
            3,
            &[&option(4, b""), &option(12, b""), &option(99, b"data")],
        ),
        seed(
            6,
            3,
            &[&option(11, b""), &option(10, contexts), &go, &extended],
        ),
    ]
}
