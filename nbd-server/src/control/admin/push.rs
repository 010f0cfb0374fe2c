//! The streams from which the peers keep their views of this node.

use std::io;
use std::time::{Duration, Instant};

use repl_cluster::admin::Health;
use repl_cluster::admin::facts::Facts;
use repl_cluster::admin::protocol::Response;
use repl_cluster::admin::repeats::Codec;
use repl_cluster::host::ticks::tick;

use super::{Handler, TICK, send_with};
use crate::control::common::Context;
use crate::control::runtime::Socket;

/// How often unchanged facts are repeated, with their new ages.
const FACTS_PERIOD: Duration = Duration::from_secs(30);
/// How often the state of the service is repeated. A peer dates an outage from the last one.
const SERVICE_PERIOD: Duration = Duration::from_millis(500);

/// Calls `send` after each change, and within the pause that it returns, until the client disconnects
/// or sends anything.
pub(super) async fn repeat(
    cx: &Context,
    socket: &Socket,
    follows_knocks: bool,
    mut send: impl AsyncFnMut() -> io::Result<Duration>,
) -> io::Result<()> {
    let (mut changed, mut knocked) = (cx.changes.subscribe(), cx.knocks.subscribe());
    let hung_up = socket.read(1);
    tokio::pin!(hung_up);
    loop {
        // Any change after this line wakes the wait below.
        changed.mark_unchanged();
        knocked.mark_unchanged();
        let pause = send().await?;
        tokio::select! {
            read = &mut hung_up => return read.map(drop),
            _ = changed.changed() => {}
            _ = knocked.changed(), if follows_knocks => {}
            () = tick(pause) => {}
        }
    }
}

pub(super) async fn reports(
    cx: &Context,
    handler: &impl Handler,
    socket: &Socket,
    mut codec: Codec,
    period: Duration,
) -> io::Result<()> {
    let mut sent: Option<(Instant, Facts)> = None;
    let send = async || {
        let (facts, report) = (handler.facts(), handler.report());
        if sent
            .as_ref()
            .is_none_or(|(at, old)| at.elapsed() >= FACTS_PERIOD || !old.agree_with(&facts))
        {
            send_with(
                &mut codec,
                socket,
                &Response::Facts(facts.clone().bounded()),
            )
            .await?;
            sent = Some((Instant::now(), facts));
        }
        // The progress of a resync is not announced as a change.
        let pause = if report.health == Health::Ok {
            period.clamp(TICK, FACTS_PERIOD)
        } else {
            TICK
        };
        send_with(&mut codec, socket, &Response::Status(report.into())).await?;
        Ok(pause)
    };
    repeat(cx, socket, false, send).await
}

pub(super) async fn service(
    cx: &Context,
    handler: &impl Handler,
    socket: &Socket,
    mut codec: Codec,
) -> io::Result<()> {
    let send = async || {
        let mut view = handler.service();
        view.report = view.report.map(|report| report.for_peers());
        send_with(&mut codec, socket, &Response::Service(view)).await?;
        Ok(SERVICE_PERIOD)
    };
    repeat(cx, socket, true, send).await
}
