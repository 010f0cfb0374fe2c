//! Fuzzes the client's parser for NBD replies.

use repl_nbd::protocol::{Cookie, NbdError};
use repl_nbd::simple_reply;
use repl_cluster::nbd_client::{ClientError, ClientRequest, Completion, Pipeline};

/// The requests in flight. A request's cookie is its index.
const REQUESTS: [ClientRequest<'static>; 5] = [
    ClientRequest::Read { offset: 0, len: 4 },
    ClientRequest::Flush,
    ClientRequest::Write {
        offset: 0,
        data: b"data",
        fua: true,
    },
    ClientRequest::Read {
        offset: 4096,
        len: 33,
    },
    ClientRequest::Trim {
        offset: 0,
        len: 4096,
        fua: false,
    },
];

/// Feeds `input` to a client in chunks of `step` bytes. Returns the completions and the first
/// error.
fn hear(input: &[u8], step: usize) -> (Vec<Completion>, Option<ClientError>) {
    let mut pipeline = Pipeline::new();
    for request in &REQUESTS {
        let submitted = pipeline.submit(request, &mut Vec::new());
        submitted.expect("the request is a good one");
    }
    let mut completions = Vec::new();
    for mut piece in input.chunks(step) {
        while !piece.is_empty() {
            let (taken, completion) = match pipeline.receive(piece) {
                Ok(received) => received,
                Err(error) => return (completions, Some(error)),
            };
            piece = &piece[taken..];
            assert!(completion.is_some() || piece.is_empty());
            completions.extend(completion);
            let unanswered = pipeline.unanswered().count();
            assert_eq!(unanswered + completions.len(), REQUESTS.len());
        }
    }
    (completions, None)
}

/// Parses a server's replies. The first byte selects the chunk size, which must not affect the
/// result.
pub fn check(input: &[u8]) {
    let Some((&how, input)) = input.split_first() else {
        return;
    };
    let (completions, error) = hear(input, input.len().max(1));
    let (cut, cut_error) = hear(input, 1 + usize::from(how));
    assert_eq!((&cut, cut_error.is_some()), (&completions, error.is_some()));
    for Completion { cookie, result } in completions {
        let wanted = match REQUESTS[usize::try_from(cookie.0).expect("a small number")] {
            ClientRequest::Read { len, .. } => len as usize,
            _ => 0,
        };
        assert!(result.is_err() || result.is_ok_and(|data| data.len() == wanted));
    }
}

/// Returns replies to all requests, out of order, and an error reply.
pub fn seeds() -> Vec<Vec<u8>> {
    let good = |cookie| simple_reply(Cookie(cookie), Ok(()));
    let all = [
        &good(3)[..],
        &[5; 33],
        &good(1),
        &good(0),
        b"data",
        &good(4),
        &good(2),
    ];
    let bad = simple_reply(Cookie(0), Err(NbdError::Io));
    vec![
        [&[6], all.concat().as_slice()].concat(),
        [&[6], &bad[..], &good(1)].concat(),
    ]
}
