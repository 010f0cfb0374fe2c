//! The streams from which the peers keep their views of this node.

use std::io;
use std::time::{Duration, Instant};

use super::{Handler, TICK, send_line};
use crate::admin::Health;
use crate::admin::facts::Facts;
use crate::admin::protocol::Response;
use crate::control::common::Context;
use crate::control::runtime::Socket;
use crate::host::ticks::tick;

/// How often unchanged facts are repeated, with their new ages.
const FACTS_PERIOD: Duration = Duration::from_secs(30);
/// How often the state of the service is repeated. A peer dates an outage from the last one.
const SERVICE_PERIOD: Duration = Duration::from_millis(500);

/// Calls `send` after each change, and within the pause that it returns, until the client disconnects
/// or sends anything.
pub(super) async fn repeat(
    cx: &Context,
    socket: &Socket,
    mut send: impl AsyncFnMut() -> io::Result<Duration>,
) -> io::Result<()> {
    let mut changed = cx.changes.subscribe();
    let hung_up = socket.read(1);
    tokio::pin!(hung_up);
    loop {
        // Any change after this line wakes the wait below.
        changed.mark_unchanged();
        let pause = send().await?;
        tokio::select! {
            read = &mut hung_up => return read.map(drop),
            _ = changed.changed() => {}
            () = tick(pause) => {}
        }
    }
}

pub(super) async fn reports(
    cx: &Context,
    handler: &impl Handler,
    socket: &Socket,
    period: Duration,
) -> io::Result<()> {
    let mut sent: Option<(Instant, Facts)> = None;
    let send = async || {
        let (facts, report) = (handler.facts(), handler.report());
        if sent
            .as_ref()
            .is_none_or(|(at, old)| at.elapsed() >= FACTS_PERIOD || !old.agree_with(&facts))
        {
            send_line(socket, &Response::Facts(facts.clone().bounded())).await?;
            sent = Some((Instant::now(), facts));
        }
        // The progress of a resync is not announced as a change.
        let pause = if report.health == Health::Ok {
            period.clamp(TICK, FACTS_PERIOD)
        } else {
            TICK
        };
        send_line(socket, &Response::Status(report.into())).await?;
        Ok(pause)
    };
    repeat(cx, socket, send).await
}

pub(super) async fn service(
    cx: &Context,
    handler: &impl Handler,
    socket: &Socket,
) -> io::Result<()> {
    let send = async || {
        let mut view = handler.service();
        view.report = view.report.map(|report| report.for_peers());
        send_line(socket, &Response::Service(view)).await?;
        Ok(SERVICE_PERIOD)
    };
    repeat(cx, socket, send).await
}
