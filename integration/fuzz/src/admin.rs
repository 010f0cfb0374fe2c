//! Fuzzes the requests and responses on the admin socket.

use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{LINE_BYTES_MAX, LineBuffer, LineError, Status, changes, to_line};

/// Splits `input` into lines, feeding it in chunks of `step` bytes.
fn lines(input: &[u8], step: usize) -> Result<Vec<Vec<u8>>, LineError> {
    let mut buffer = LineBuffer::default();
    let mut lines = Vec::new();
    for piece in input.chunks(step) {
        buffer.push(piece);
        while let Some(line) = buffer.next_line()? {
            assert!(line.len() < LINE_BYTES_MAX && !line.contains(&b'\n'));
            lines.push(line);
        }
    }
    Ok(lines)
}

/// Parses each line of the input as a request and as a response.
pub fn check(input: &[u8]) {
    let all = lines(input, 4096);
    assert_eq!(lines(input, 7), all);
    for line in all.iter().flatten() {
        match Request::read(line) {
            Ok(request) => {
                let again = to_line(&request).expect("it came as a line");
                assert_eq!(Request::read(&again).as_ref(), Ok(&request));
            }
            // The error is sent to the client, so it must be readable and fit on a line.
            Err(error) => {
                crate::assert_readable(&error.message);
                assert!(to_line(&Response::Error(error)).is_some());
            }
        }
        if let Ok(response) = serde_json::from_slice::<Response>(line) {
            hear(&response);
        }
    }
}

fn hear(response: &Response) {
    let again = to_line(response).expect("it came as a line");
    assert!(serde_json::from_slice::<Response>(&again).is_ok());
    if let Response::Status(report) = response {
        let status = &report.status;
        assert_eq!(changes(Some(status), status, ""), []);
        for event in changes(None, status, "") {
            // Names come from the config and are trusted. Control characters in any other field
            // must be escaped, so that an event stays one line.
            let named = !event.name.contains(char::is_control);
            assert!(!named || !event.to_string().contains(char::is_control));
        }
    }
}

/// Returns several requests, and a response of each kind.
pub fn seeds() -> Vec<Vec<u8>> {
    let peer = "pbx-b".to_owned();
    let requests = [
        Request::Status,
        Request::Promote {
            timeout_ms: 1000,
            force: true,
        },
        Request::Fence {
            peer,
            timeout_ms: 5,
        },
        Request::Resize {
            volume: "db".to_owned(),
            size: 4096,
            force: false,
            timeout_ms: 5,
        },
        Request::Verify {
            repair: true,
            bytes_per_second: 0,
        },
    ];
    let status: Status = serde_json::from_str(include_str!("status.json")).expect("a status");
    let event = changes(None, &status, "2026-01-31T12:00:00.123Z").remove(0);
    let error = Request::read(b"{}").expect_err("it says nothing");
    let answers = [
        Response::DONE,
        Response::Error(error),
        Response::Event(event),
        Response::Status(Box::new(status.into())),
    ];
    let requests = requests.iter().map(to_line);
    let lines = requests.chain(answers.iter().map(to_line));
    lines.map(|line| line.expect("it is short")).collect()
}
