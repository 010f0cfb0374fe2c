//! Shortens the lines of a connection on which [`Request::OmitRepeats`] was sent.
//!
//! An idle node gives the same answers several times a second. An answer that differs from the last
//! one only in its [`Times`] travels as a JSON array of those, and a repeated request as an empty
//! array. Each answer is still built anew, and is sent at the same time as a full one.

use serde::de::Error;

use super::protocol::{Request, Response};
use super::{AdminError, Status, to_line};

const SAME_REQUEST: &[u8] = b"[]";

/// The fields of a status that change with the clock alone.
type StatusTimes = [Option<u64>; 3];
/// `waited_ms`, `majority_contact_ms`, and the times of the status.
type Times = (u64, Option<u64>, StatusTimes);

fn status_times(status: &Status) -> StatusTimes {
    [
        status.lease_left_ms,
        status.last_progress_ms,
        status.seq.unapplied_ms,
    ]
}

fn set_status_times(status: &mut Status, times: StatusTimes) {
    [
        status.lease_left_ms,
        status.last_progress_ms,
        status.seq.unapplied_ms,
    ] = times;
}

/// Gives `last` the times of `new`, and returns whether the two are equal then.
pub fn is_repeated_by(last: &mut Status, new: &Status) -> bool {
    set_status_times(last, status_times(new));
    last.majority_contact_ms = new.majority_contact_ms;
    last == new
}

/// Returns `None` for a kind of answer that is neither shortened nor remembered.
fn times(answer: &Response) -> Option<Times> {
    let (waited_ms, report) = match answer {
        Response::Status(report) => (0, report),
        Response::News {
            waited_ms, status, ..
        } => (*waited_ms, status),
        Response::Service(_) => return Some(Times::default()),
        _ => return None,
    };
    Some((waited_ms, report.majority_contact_ms, status_times(report)))
}

fn set_times(answer: &mut Response, (waited, contact, of_status): Times) {
    if let Response::News { waited_ms, .. } = answer {
        *waited_ms = waited;
    }
    if let Response::Status(report) | Response::News { status: report, .. } = answer {
        report.majority_contact_ms = contact;
        set_status_times(report, of_status);
    }
}

/// Writes and reads the lines at one end of a connection.
#[derive(Debug, Default)]
pub struct Codec {
    /// `None` while all lines are sent in full.
    last: Option<Box<Last>>,
}

#[derive(Debug, Default)]
struct Last {
    request: Option<Request>,
    answer: Option<Response>,
}

impl Codec {
    pub(crate) fn omits_repeats(&self) -> bool {
        self.last.is_some()
    }

    fn note(&mut self, request: &Request) {
        if matches!(request, Request::OmitRepeats) {
            self.last = Some(Box::default());
        } else if let Some(last) = &mut self.last {
            last.request = Some(request.clone());
        }
    }

    fn last_request(&self) -> Option<&Request> {
        self.last.as_ref()?.request.as_ref()
    }

    fn last_answer(&mut self) -> Option<&mut Response> {
        self.last.as_mut()?.answer.as_mut()
    }

    fn note_answer(&mut self, answer: &Response) {
        if let Some(last) = self.last.as_mut().filter(|_| times(answer).is_some()) {
            last.answer = Some(answer.clone());
        }
    }

    /// Returns `None` if the line is too long.
    pub(crate) fn write_request(&mut self, request: &Request) -> Option<Vec<u8>> {
        if self.last_request() == Some(request) {
            return Some([SAME_REQUEST, b"\n"].concat());
        }
        to_line(request).inspect(|_| self.note(request))
    }

    pub fn read_request(&mut self, line: &[u8]) -> Result<Request, AdminError> {
        match self.last_request() {
            Some(last) if line == SAME_REQUEST => Ok(last.clone()),
            _ => Request::read(line).inspect(|request| self.note(request)),
        }
    }

    /// Returns `None` if the line is too long.
    pub fn write_answer(&mut self, answer: &Response) -> Option<Vec<u8>> {
        if let Some((last, times)) = self.last_answer().zip(times(answer)) {
            set_times(last, times);
            if last == answer {
                return to_line(&times);
            }
        }
        to_line(answer).inspect(|_| self.note_answer(answer))
    }

    pub(crate) fn read_answer(&mut self, line: &[u8]) -> serde_json::Result<Response> {
        if !line.starts_with(b"[") {
            let answer = serde_json::from_slice(line);
            match (&answer, &mut self.last) {
                (Ok(answer), _) => self.note_answer(answer),
                // The next line may repeat the unreadable one.
                (Err(_), Some(last)) => last.answer = None,
                (Err(_), None) => {}
            }
            return answer;
        }
        let unknown = || serde_json::Error::custom("the line repeats an unknown answer");
        let last = self.last_answer().ok_or_else(unknown)?;
        set_times(last, serde_json::from_slice(line)?);
        Ok(last.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::manager::admin::service::ServiceView;

    #[derive(Default)]
    struct Pair {
        client: Codec,
        server: Codec,
    }

    /// Each method checks that the message arrives unchanged, and returns whether its line was short.
    impl Pair {
        fn ask(&mut self, request: &Request) -> bool {
            let line = self.client.write_request(request).unwrap();
            assert_eq!(
                self.server.read_request(line.trim_ascii()).unwrap(),
                *request
            );
            line[0] == b'['
        }

        fn answer(&mut self, answer: &Response) -> bool {
            let line = self.server.write_answer(answer).unwrap();
            assert_eq!(self.client.read_answer(&line).unwrap(), *answer);
            line[0] == b'['
        }
    }

    fn news(epoch: u64, ms: u64) -> Response {
        let mut report = crate::fixtures::example();
        report.epoch = epoch;
        report.lease_left_ms = ms.checked_sub(1);
        report.last_progress_ms = Some(ms + 1);
        report.seq.unapplied_ms = Some(ms + 2);
        report.majority_contact_ms = Some(ms + 3);
        Response::News {
            waited_ms: ms,
            status: report.into(),
            view: ServiceView::default(),
        }
    }

    #[test]
    fn only_a_client_that_has_asked_gets_short_lines_and_it_misses_no_change() {
        let mut pair = Pair::default();
        let service = |begun| {
            Response::Service(ServiceView {
                begun,
                ..ServiceView::default()
            })
        };
        for has_asked in [false, true] {
            for (answer, is_repeat) in [
                (news(1, 10), false),
                (news(1, 20), true),
                (Response::DONE, false),
                (news(1, 0), true),
                (news(2, 0), false),
                (service(false), false),
                (service(false), true),
                (service(true), false),
            ] {
                assert_eq!(pair.answer(&answer), is_repeat && has_asked);
            }
            let short = [1, 1, 2].map(|limit_ms| pair.ask(&Request::AwaitNews { limit_ms }));
            assert_eq!(short, [false, has_asked, false]);
            pair.ask(&Request::OmitRepeats);
        }
    }

    #[test]
    fn a_repeat_of_a_missing_or_unreadable_line_is_an_error() {
        let (mut pair, repeat) = (Pair::default(), to_line(&Times::default()).unwrap());
        pair.ask(&Request::OmitRepeats);
        assert!(pair.server.read_request(SAME_REQUEST).is_err());
        assert!(pair.client.read_answer(&repeat).is_err());
        pair.answer(&news(1, 0));
        assert!(pair.client.read_answer(&repeat).is_ok());
        assert!(pair.client.read_answer(b"{").is_err());
        assert!(pair.client.read_answer(&repeat).is_err());
    }
}
