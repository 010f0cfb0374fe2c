//! Answers one HTTP request on a connection, within limits of size and time.

use std::cell::Cell;
use std::time::Duration;

use hyper::header::{
    ACCEPT, ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, WWW_AUTHENTICATE,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use repl_cluster::config::TokenHash;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, sink};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The longest head of a request.
const HEAD_BYTES_MAX: usize = 8192;
const HEADERS_MAX: usize = 64;
/// How long a client may take to send its request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client may take to read the response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to discard further input after the response.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The responses without a request, which hyper cannot send.
pub(super) const TOO_MANY: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\r\n\
    too many connections; try again\n";
const TOO_SLOW: &[u8] = b"HTTP/1.1 408 Request Timeout\r\nConnection: close\r\n\r\n\
    the request did not arrive in time\n";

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

/// A socket of either family. One type for both lets hyper's server be compiled only once.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// Serves a connection. `page` is called if it asks for the page, and returns `None` on an error.
/// With a `token`, a request without it is refused.
pub(super) async fn serve(
    mut socket: Box<dyn Duplex>,
    token: Option<TokenHash>,
    page: impl FnOnce(Format) -> Option<String>,
) {
    let (page, asked) = (Cell::new(Some(page)), Notify::new());
    let service = service_fn(|request| {
        asked.notify_one();
        std::future::ready(respond(&request, token, |format| page.take()?(format)))
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .title_case_headers(true)
        .header_read_timeout(None)
        .max_headers(HEADERS_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(&mut socket), service);
    let deadline = async {
        let in_time = timeout(REQUEST_TIMEOUT, asked.notified()).await;
        if in_time.is_ok() {
            sleep(WRITE_TIMEOUT).await;
        }
        in_time
    };
    let is_too_slow = tokio::select! {
        result = served => {
            if let Err(error) = result {
                tracing::debug!("a request for metrics ended: {error}");
            }
            false
        }
        in_time = deadline => in_time.is_err(),
    };
    let close = async {
        if is_too_slow {
            socket.write_all(TOO_SLOW).await?;
        }
        socket.shutdown().await?;
        // Closing a socket with unread input resets the connection, which can discard the response.
        copy(&mut socket, &mut sink()).await
    };
    let _ = timeout(LINGER_TIMEOUT, close).await;
}

/// Returns the hash of the request's bearer token. The time of a comparison of hashes reveals
/// nothing about the right token.
fn token_of<B>(request: &Request<B>) -> Option<TokenHash> {
    let (scheme, token) = request
        .headers()
        .get(AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("Bearer")
        .then(|| TokenHash::of(token.trim()))
}

fn respond<B>(
    request: &Request<B>,
    token: Option<TokenHash>,
    page: impl FnOnce(Format) -> Option<String>,
) -> hyper::http::Result<Response<String>> {
    let mut accepted = request.headers().get_all(ACCEPT).iter();
    let is_open = |value: &str| value.contains("application/openmetrics-text");
    let format = match accepted.any(|value| value.to_str().is_ok_and(is_open)) {
        true => Format::OpenMetrics,
        false => Format::Prometheus,
    };
    let refusal = |status, text: &str| (status, "text/plain; charset=utf-8", format!("{text}\n"));
    let (status, content_type, body) = if token.is_some() && token_of(request) != token {
        refusal(
            StatusCode::UNAUTHORIZED,
            "send the bearer token of replctl certs metrics",
        )
    } else if request.uri().path() != "/metrics" {
        refusal(StatusCode::NOT_FOUND, "the only page is /metrics")
    } else if ![Method::GET, Method::HEAD].contains(request.method()) {
        refusal(StatusCode::METHOD_NOT_ALLOWED, "use GET or HEAD")
    } else if let Some(text) = page(format) {
        (StatusCode::OK, format.content_type(), text)
    } else {
        refusal(
            StatusCode::INTERNAL_SERVER_ERROR,
            "cannot encode the metrics",
        )
    };
    let mut response = Response::builder().status(status);
    if status == StatusCode::UNAUTHORIZED {
        response = response.header(WWW_AUTHENTICATE, "Bearer");
    }
    response
        .header(CONTENT_TYPE, content_type)
        .header(CONTENT_LENGTH, body.len())
        .header(CACHE_CONTROL, "no-store")
        .header(ALLOW, "GET, HEAD")
        .body(body)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Returns the response to a client that ends its output after the request.
    async fn answer(request: &str) -> String {
        answer_with(None, request).await
    }

    async fn answer_with(token: Option<TokenHash>, request: &str) -> String {
        let (mut client, server) = tokio::io::duplex(1 << 16);
        client.write_all(request.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        serve(Box::new(server), token, |format| {
            Some(format!("{format:?}"))
        })
        .await;
        let mut text = String::new();
        client.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn each_request_gets_its_answer() {
        let get = |headers: &str| format!("GET /metrics HTTP/1.1\r\n{headers}\r\n");
        let open = get("ACCEPT: application/openmetrics-text;version=1.0.0,*/*;q=0.1\r\n");
        let many = get(&"A: b\r\n".repeat(HEADERS_MAX + 1));
        let long = get(&format!("A: {}\r\n", "x".repeat(HEAD_BYTES_MAX)));
        for (request, status, body) in [
            ("GET /metrics HTTP/1.0\r\n\r\n", "200", "Prometheus"),
            ("GET /metrics?a=b HTTP/1.1\r\n\r\n", "200", "Prometheus"),
            (
                "GET http://x:1/metrics HTTP/1.1\r\n\r\n",
                "200",
                "Prometheus",
            ),
            (&open, "200", "OpenMetrics"),
            (
                "GET /metrics/ HTTP/1.1\r\n\r\n",
                "404",
                "the only page is /metrics\n",
            ),
            ("POST /metrics HTTP/1.1\r\n\r\n", "405", "use GET or HEAD\n"),
            ("\0\0\0\0", "400", ""),
            (&many, "431", ""),
            (&long, "431", ""),
        ] {
            let text = answer(request).await;
            let (head, rest) = text.split_once("\r\n\r\n").unwrap();
            assert_eq!((&head[9..12], rest), (status, body), "{request:?}");
        }
    }

    #[tokio::test]
    async fn only_the_token_opens_a_page_that_has_one() {
        let hash = TokenHash::of("right");
        for (header, status) in [
            ("Authorization: Bearer right", "200"),
            ("authorization: bearer right", "200"),
            ("Authorization: Bearer wrong", "401"),
            ("Authorization: Basic right", "401"),
            (&format!("Authorization: Bearer {hash}"), "401"),
            ("Host: a", "401"),
        ] {
            let request = format!("GET /metrics HTTP/1.1\r\n{header}\r\n\r\n");
            let text = answer_with(Some(hash), &request).await;
            assert_eq!(&text[9..12], status, "{header}");
            assert_eq!(text.ends_with("Prometheus"), status == "200");
        }
    }

    #[tokio::test]
    async fn an_answer_to_head_has_the_length_of_the_page_and_no_body() {
        let text = answer("HEAD /metrics HTTP/1.1\r\n\r\n").await;
        assert!(text.contains("\r\nContent-Length: 10\r\n") && text.ends_with("\r\n\r\n"));
    }
}
