//! Requests between the web servers of a cluster: fetch a host's report, or start or stop one of
//! its services. The requests use HTTP and are authenticated by [`super::trust`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use repl_cluster::admin::lookup::{self, Choice};
use repl_cluster::config::Node;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::board::Board;
use super::facts::{Action, Facts};
use super::host::Host;
use super::tls::{ChannelBinding, Stream, connect};
use super::trust::{Sealed, Trust, random};

/// The pause between report requests to a host.
const EVERY: Duration = Duration::from_secs(1);
/// The timeout for connecting, for fetching a nonce, and for fetching a report.
const PATIENCE: Duration = Duration::from_secs(3);
/// The timeout for a service action on another host, including the network round trip.
const ACT_PATIENCE: Duration = Duration::from_secs(220);
/// The maximum size of a response body.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a request body.
pub(super) const QUESTION_BYTES_MAX: usize = 16 << 10;

/// The URL path that issues nonces. The request itself then goes to [`ASK_PATH`].
pub(super) const NONCE_PATH: &str = "/node/nonce";
pub(super) const ASK_PATH: &str = "/node/ask";

const FROM: &str = "replicator-from";
const THEIRS: &str = "replicator-nonce";
const OURS: &str = "replicator-own-nonce";
const SEAL: &str = "replicator-seal";

const UNEXPECTED: &str = "unexpected reply from its web server";

/// A request from one web server to another.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Question {
    /// Requests the host's report.
    Facts,
    /// Starts or stops a service on behalf of the user `by`.
    Act {
        service: String,
        action: Action,
        by: String,
    },
}

/// The response to a [`Question`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Answer {
    Facts(Facts),
    Acted(Result<(), String>),
}

/// Polls the report of one node's host while a browser shows the page.
pub(super) async fn follow(board: Arc<Board>, host: Arc<Host>, trust: Arc<Trust>, node: usize) {
    // `repl-witness` has no web server and no services.
    while !board.config.nodes[node].runs_repl_witness() {
        board.is_wanted().await;
        let facts = if node == board.me {
            Ok(host.facts().await)
        } else {
            match ask(
                &trust,
                board.node(),
                &board.config.nodes[node],
                &Question::Facts,
            )
            .await
            {
                Ok(Answer::Facts(facts)) => Ok(facts),
                Ok(Answer::Acted(_)) => Err(UNEXPECTED.to_owned()),
                Err(why) => Err(why),
            }
        };
        board.note(node, |info| info.host = Some(facts.map(Arc::new)));
        sleep(EVERY).await;
    }
}

/// Asks the web server of `node` to start or stop a service, and returns the outcome.
pub(super) async fn act(
    trust: &Trust,
    me: &Node,
    node: &Node,
    service: String,
    action: Action,
    by: String,
) -> Result<(), String> {
    match ask(
        trust,
        me,
        node,
        &Question::Act {
            service,
            action,
            by,
        },
    )
    .await?
    {
        Answer::Acted(done) => done,
        Answer::Facts(_) => Err(UNEXPECTED.to_owned()),
    }
}

/// Returns the addresses at which other nodes reach the web server of `node`, the preferred first.
pub(super) fn addresses(node: &Node) -> Vec<SocketAddr> {
    let mut all = Vec::new();
    for address in node.addresses() {
        let page = node.only_at(address).web_address();
        all.extend(page.filter(|page| !all.contains(page)));
    }
    all
}

/// Connects to the web server of `node`, on the path that replication takes.
pub(super) async fn dial(me: &Node, node: &Node) -> io::Result<TcpStream> {
    let (me, node) = (me.clone(), node.clone());
    let connect =
        move || lookup::connect_to_any(&addresses(&node), &Choice::of(&me, &node), PATIENCE);
    let stream = tokio::task::spawn_blocking(connect).await??;
    stream.set_nonblocking(true)?;
    TcpStream::from_std(stream)
}

/// Sends an authenticated request to the web server of `node`, and verifies the response.
async fn ask(trust: &Trust, me: &Node, node: &Node, question: &Question) -> Result<Answer, String> {
    let mut attempts_left = addresses(node).len();
    loop {
        let mut reached = None;
        let answer = ask_once(trust, (me, node), question, &mut reached).await;
        let Some(address) = reached.filter(|_| answer.is_err()) else {
            return answer;
        };
        // A bad path can accept a connection. An action is never sent twice.
        lookup::note_stall(address);
        attempts_left -= 1;
        if attempts_left == 0 || matches!(question, Question::Act { .. }) {
            return answer;
        }
    }
}

/// One attempt of [`ask`]. Sets `reached` to the address that has accepted the connection.
async fn ask_once(
    trust: &Trust,
    (me, node): (&Node, &Node),
    question: &Question,
    reached: &mut Option<SocketAddr>,
) -> Result<Answer, String> {
    let addresses = addresses(node);
    let Some(address) = addresses.first() else {
        return Err(format!(
            "its web server listens on loopback only. Set listen = \"0.0.0.0:PORT\" under [web], or open the page on {}",
            node.name
        ));
    };
    let absent = || {
        format!(
            "its web server at {address} does not answer. On {}, run: systemctl start replicator-web@{}",
            node.name, node.resource
        )
    };
    let patience = match question {
        Question::Facts => PATIENCE,
        Question::Act { .. } => ACT_PATIENCE,
    };
    let connect = async {
        let stream = dial(me, node).await.map_err(|_| absent())?;
        *reached = stream.peer_addr().ok();
        let (stream, channel): (Box<dyn Stream>, _) = if node.web_is_encrypted() {
            let connected = connect(stream, address.ip()).await;
            connected.map_err(|_| absent())?
        } else {
            (Box::new(stream), ChannelBinding::default())
        };
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(|_| absent())?;
        // The connection task ends when `sender` is dropped.
        tokio::spawn(connection);
        Ok::<_, String>((sender, channel))
    };
    let (mut sender, channel) = timeout(PATIENCE, connect).await.map_err(|_| absent())??;
    let nonce = timeout(
        PATIENCE,
        send(&mut sender, request(NONCE_PATH, &[], Vec::new())?),
    );
    let (_, _, nonce) = nonce.await.map_err(|_| absent())??;
    let theirs = String::from_utf8_lossy(&nonce).into_owned();
    let ours = random().map_err(|error| error.to_string())?;
    let body = serde_json::to_vec(question).map_err(|error| error.to_string())?;
    let asked = Sealed {
        kind: "ask",
        from: &me.name,
        to: &node.name,
        theirs: &theirs,
        ours: &ours,
        body: &body,
        channel: &channel,
    };
    let seal = trust.seal(&asked);
    let headers = [
        (FROM, me.name.as_str()),
        (THEIRS, &theirs),
        (OURS, &ours),
        (SEAL, &seal),
    ];
    let answer = timeout(
        patience,
        send(&mut sender, request(ASK_PATH, &headers, body.clone())?),
    );
    let answer = answer.await.unwrap_or_else(|_| Err(absent()));
    let (status, headers, body) = answer.map_err(|why| match question {
        Question::Facts => why,
        Question::Act { .. } => format!("the command was sent, but its result is unknown: {why}"),
    })?;
    let answered = Sealed {
        kind: "answer",
        from: &node.name,
        to: &me.name,
        body: &body,
        ..asked
    };
    if status != StatusCode::OK || !trust.is_answer(&answered, header(&headers, SEAL)) {
        return Err(format!(
            "its web server rejected the request, probably because its [web.passwords] differ. Copy the same config file to every host, then run on each: systemctl restart replicator-web@{}",
            node.resource
        ));
    }
    serde_json::from_slice(&body)
        .map_err(|error| format!("its web server runs an incompatible version: {error}"))
}

fn request(
    path: &str,
    headers: &[(&str, &str)],
    body: Vec<u8>,
) -> Result<Request<Full<Bytes>>, String> {
    let mut request = Request::post(path).header("host", "node");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request
        .body(Full::from(body))
        .map_err(|error| format!("{UNEXPECTED}: {error}"))
}

async fn send(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, HeaderMap, Bytes), String> {
    let broken = |error: &dyn std::fmt::Display| {
        format!("the connection to its web server was lost: {error}")
    };
    let response = sender
        .send_request(request)
        .await
        .map_err(|error| broken(&error))?;
    let (head, body) = response.into_parts();
    let body = Limited::new(body, ANSWER_BYTES_MAX)
        .collect()
        .await
        .map_err(|error| broken(&error))?;
    Ok((head.status, head.headers, body.to_bytes()))
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or("")
}

/// Handles a request from another node, and returns the response body and its seal header. Returns
/// `None` if the request is malformed or fails authentication.
pub(super) async fn answer(
    trust: &Trust,
    host: &Host,
    board: &Board,
    headers: &HeaderMap,
    channel: &ChannelBinding,
    body: &[u8],
) -> Option<(Vec<u8>, (&'static str, String))> {
    let from = header(headers, FROM);
    let me = &board.node().name;
    let asked = Sealed {
        kind: "ask",
        from,
        to: me,
        theirs: header(headers, THEIRS),
        ours: header(headers, OURS),
        body,
        channel,
    };
    if !trust.is_question(&asked, header(headers, SEAL)) {
        return None;
    }
    let answer = match serde_json::from_slice(body).ok()? {
        Question::Facts => Answer::Facts(host.facts().await),
        Question::Act {
            service,
            action,
            by,
        } => Answer::Acted(host.act(&service, action, &by).await),
    };
    let body = serde_json::to_vec(&answer).ok()?;
    let answered = Sealed {
        kind: "answer",
        from: me,
        to: from,
        body: &body,
        ..asked
    };
    let seal = trust.seal(&answered);
    Some((body, (SEAL, seal)))
}
