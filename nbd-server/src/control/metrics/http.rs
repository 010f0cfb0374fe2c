//! The minimal HTTP that one page needs: parses a request head and builds a response. It does no
//! I/O.

/// The longest head of a request.
pub(super) const HEAD_BYTES_MAX: usize = 8192;
const HEADERS_MAX: usize = 64;

/// The text formats for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    /// The default, which every collector reads.
    Prometheus,
    /// Used if the `Accept` header lists it.
    OpenMetrics,
}

impl Format {
    fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The result of parsing a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// A request for the metrics page.
    Page {
        /// The format of the page.
        format: Format,
        /// Whether the method is HEAD, which gets no body.
        head: bool,
    },
    /// A request that gets an error.
    Refused(Refusal),
}

/// The reason for an error response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    /// The input is not HTTP.
    NoRequest,
    /// The path is not `/metrics`.
    NotFound,
    /// The method is neither GET nor HEAD.
    Method,
    /// The request did not arrive in time.
    TooSlow,
    /// The request head is too long, or has too many headers.
    TooLong,
    /// The connection limit is reached.
    TooMany,
    /// Encoding the page failed.
    Broken,
}

impl Refusal {
    fn status_and_text(self) -> (&'static str, &'static str) {
        match self {
            Self::NoRequest => ("400 Bad Request", "this is not an HTTP request"),
            Self::NotFound => ("404 Not Found", "the only page is /metrics"),
            Self::Method => ("405 Method Not Allowed", "use GET or HEAD"),
            Self::TooSlow => ("408 Request Timeout", "the request did not arrive in time"),
            Self::TooLong => (
                "431 Request Header Fields Too Large",
                "the request is longer than 8 KiB or has more than 64 headers",
            ),
            Self::TooMany => ("503 Service Unavailable", "too many connections; try again"),
            Self::Broken => ("500 Internal Server Error", "cannot encode the metrics"),
        }
    }
}

/// Parses the bytes received so far. Returns `None` while the request head is incomplete.
pub(super) fn parse(received: &[u8]) -> Option<Request> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let head = received.get(..HEAD_BYTES_MAX).unwrap_or(received);
    let refused = |refusal| Some(Request::Refused(refusal));
    match request.parse(head) {
        Ok(httparse::Status::Complete(_)) => {}
        Ok(httparse::Status::Partial) if received.len() >= HEAD_BYTES_MAX => {
            return refused(Refusal::TooLong);
        }
        Ok(httparse::Status::Partial) => return None,
        Err(httparse::Error::TooManyHeaders) => return refused(Refusal::TooLong),
        Err(_) => return refused(Refusal::NoRequest),
    }
    let (Some(method), Some(target)) = (request.method, request.path) else {
        return refused(Refusal::NoRequest);
    };
    if path_of(target) != "/metrics" {
        return refused(Refusal::NotFound);
    }
    let head = match method {
        "GET" => false,
        "HEAD" => true,
        _ => return refused(Refusal::Method),
    };
    let open = request.headers.iter().any(|header| {
        header.name.eq_ignore_ascii_case("accept")
            && String::from_utf8_lossy(header.value).contains("application/openmetrics-text")
    });
    let format = if open {
        Format::OpenMetrics
    } else {
        Format::Prometheus
    };
    Some(Request::Page { format, head })
}

/// Returns the path of a request target, without the query. The target may be an absolute URI.
fn path_of(target: &str) -> &str {
    let path = match target.strip_prefix("http://") {
        Some(rest) => rest.find('/').map_or("/", |at| &rest[at..]),
        None => target,
    };
    path.split('?').next().unwrap_or(path)
}

/// An HTTP response. The connection is closed after it.
pub(super) struct Reply {
    status: &'static str,
    content_type: &'static str,
    body: String,
    head_only: bool,
}

impl Reply {
    pub(super) fn page(format: Format, body: String, head_only: bool) -> Self {
        Self {
            status: "200 OK",
            content_type: format.content_type(),
            body,
            head_only,
        }
    }

    pub(super) fn refusal(refusal: Refusal) -> Self {
        let (status, text) = refusal.status_and_text();
        Self {
            status,
            content_type: "text/plain; charset=utf-8",
            body: format!("{text}\n"),
            head_only: false,
        }
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        let allow = if self.status.starts_with("405") {
            "Allow: GET, HEAD\r\n"
        } else {
            ""
        };
        let mut text = format!(
            "HTTP/1.1 {}\r\nContent-Type: {}\r\nContent-Length: {}\r\nCache-Control: no-store\r\n{allow}Connection: close\r\n\r\n",
            self.status,
            self.content_type,
            self.body.len()
        );
        if !self.head_only {
            text.push_str(&self.body);
        }
        text.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PAGE: Request = Request::Page {
        format: Format::Prometheus,
        head: false,
    };

    #[test]
    fn each_request_gets_its_answer() {
        let open = Request::Page {
            format: Format::OpenMetrics,
            head: false,
        };
        let head = Request::Page {
            format: Format::Prometheus,
            head: true,
        };
        let many = format!("GET /metrics HTTP/1.1\r\n{}\r\n", "A: b\r\n".repeat(65));
        let long = format!("GET /metrics HTTP/1.1\r\nA: {}", "x".repeat(HEAD_BYTES_MAX));
        for (request, expected) in [
            ("GET /metrics HTTP/1.1\r\n\r\n", Some(PAGE)),
            ("GET /metrics HTTP/1.0\r\n\r\n", Some(PAGE)),
            ("GET /metrics?a=b HTTP/1.1\r\nHost: x\r\n\r\n", Some(PAGE)),
            (
                "GET http://x:1/metrics HTTP/1.1\r\nHost: x\r\n\r\n",
                Some(PAGE),
            ),
            (
                "GET /metrics HTTP/1.1\r\nACCEPT: application/openmetrics-text;version=1.0.0,*/*;q=0.1\r\n\r\n",
                Some(open),
            ),
            ("HEAD /metrics HTTP/1.1\r\n\r\n", Some(head)),
            (
                "GET / HTTP/1.1\r\n\r\n",
                Some(Request::Refused(Refusal::NotFound)),
            ),
            (
                "GET http://x HTTP/1.1\r\n\r\n",
                Some(Request::Refused(Refusal::NotFound)),
            ),
            (
                "GET /metrics/ HTTP/1.1\r\n\r\n",
                Some(Request::Refused(Refusal::NotFound)),
            ),
            (
                "POST /metrics HTTP/1.1\r\n\r\n",
                Some(Request::Refused(Refusal::Method)),
            ),
            ("NBDMAGICIHAVEOPT", None),
            ("\0\0\0\0", Some(Request::Refused(Refusal::NoRequest))),
            (
                "GET /metrics\r\n\r\n",
                Some(Request::Refused(Refusal::NoRequest)),
            ),
            ("GET /metrics HTTP/1.1\r\n", None),
            ("", None),
            (&many, Some(Request::Refused(Refusal::TooLong))),
            (&long, Some(Request::Refused(Refusal::TooLong))),
        ] {
            assert_eq!(parse(request.as_bytes()), expected, "{request:?}");
        }
    }

    proptest! {
        #[test]
        fn garbage_gets_an_answer_before_it_is_too_long(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut endless = bytes.clone();
            endless.resize(HEAD_BYTES_MAX, b'a');
            prop_assert!(parse(&endless).is_some());
            // No prefix may make the parser panic.
            for end in 0..bytes.len() {
                let _ = parse(&bytes[..end]);
            }
        }
    }

    #[test]
    fn an_answer_to_head_has_the_length_of_the_page_and_a_wrong_method_gets_the_right_ones() {
        let text = |reply: Reply| String::from_utf8(reply.into_bytes()).unwrap();
        let page = |head| text(Reply::page(Format::Prometheus, "page".into(), head));
        assert_eq!(page(true) + "page", page(false));
        assert!(page(true).contains("Content-Length: 4\r\n") && !page(true).contains("Allow"));
        assert!(text(Reply::refusal(Refusal::Method)).contains("\r\nAllow: GET, HEAD\r\n"));
    }
}
