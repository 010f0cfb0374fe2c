//! Answers the connections of `replctl status --nagios`, for accounts that may not use the admin
//! socket.
//!
//! The peers are asked only when a connection arrives, so an unmonitored host pays nothing. One query
//! serves all connections that wait for it, and those of the next second.

use std::io::{self, Write};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use data_path::channel::Stream;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::feed::{self, Look, Reply};
use repl_cluster::admin::nagios::Outcome;
use repl_cluster::admin::{Judgement, Status};
use repl_cluster::config::Config;
use repl_cluster::host::threads::spawn_awaited;
use repl_cluster::node::monitor::TIMEOUT;
use tokio::sync::{Mutex, oneshot};

use crate::control::common::Context;
use crate::control::common::limits::Slots;
use crate::control::runtime;

const CONNECTIONS_MAX: u32 = 32;
/// How long a result is used again.
const REUSE: Duration = Duration::from_secs(1);
/// How long the peers may take, so that the answer arrives before the client gives up.
const PEERS_TIMEOUT: Duration = TIMEOUT.saturating_sub(Duration::from_secs(2));

#[derive(Debug)]
pub(super) struct Monitor {
    cx: Rc<Context>,
    slots: Slots,
    /// The latest result, and when it was made. The running query holds the lock.
    latest: Mutex<Option<(Instant, Outcome)>>,
}

impl Monitor {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            slots: Slots::new(CONNECTIONS_MAX),
            latest: Mutex::default(),
        }
    }

    /// Serves a connection. `report` returns this node's report with its facts.
    pub(super) fn admit(
        self: &Rc<Self>,
        stream: Stream,
        report: impl FnOnce() -> Status + 'static,
    ) {
        let (Stream::Unix(mut stream), Some(slot)) = (stream, self.slots.take()) else {
            return;
        };
        let monitor = Rc::clone(self);
        runtime::spawn(async move {
            let answer = serde_json::to_vec(&monitor.outcome(report).await).unwrap_or_default();
            // The answer fits the socket's buffer, and an error means that the client is gone.
            let _ = stream.write_all(&answer);
            drop(slot);
        });
    }

    async fn outcome(&self, report: impl FnOnce() -> Status) -> Outcome {
        let mut latest = self.latest.lock().await;
        if let Some((_, outcome)) = latest.as_ref().filter(|(at, _)| at.elapsed() < REUSE) {
            return outcome.clone();
        }
        let (config, me) = (self.cx.config(), self.cx.me);
        let mut replies = Vec::from_iter(config.nodes.iter().map(|_| None));
        let ask = |peer| (peer, ask_peer(Arc::clone(&config), me, peer));
        let queries = Vec::from_iter(config.peers_of(me).into_iter().map(ask));
        let deadline = tokio::time::Instant::now() + PEERS_TIMEOUT;
        for (peer, query) in queries {
            replies[peer] = Some(match query {
                Ok(query) => match tokio::time::timeout_at(deadline, query).await {
                    Ok(Ok(reply)) => reply,
                    _ => Err("it does not answer in time".to_owned().into()),
                },
                Err(error) => Err(format!("this host cannot start a thread: {error}").into()),
            });
        }
        replies[me] = Some(Ok(report()));
        let replies = Vec::from_iter(
            replies
                .iter()
                .map(|reply| reply.as_ref().map(Reply::as_ref)),
        );
        let verdict = Judgement::new(&config, &replies);
        let reports = Vec::from_iter(replies.into_iter().flatten().map(Result::ok));
        let outcome = Outcome::of(&config.resource, &verdict, &reports);
        *latest = Some((Instant::now(), outcome.clone()));
        outcome
    }
}

/// Starts the query of one peer on a thread of its own.
fn ask_peer(config: Arc<Config>, me: usize, peer: usize) -> io::Result<oneshot::Receiver<Reply>> {
    spawn_awaited("monitor", move || {
        let mut client = Client::query_remote(&config, &config.nodes[me], &config.nodes[peer])?;
        feed::ask(&mut client, Look::Latest)
    })
}
