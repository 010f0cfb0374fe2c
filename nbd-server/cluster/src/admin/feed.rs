//! Gets a node's report with its host's facts: once, or as a stream. Every view of the cluster is
//! built from these replies. The functions block.

use std::thread::park_timeout;
use std::time::{Duration, Instant};

use super::client::{Client, ClientError};
use super::facts::Facts;
use super::protocol::{Request, Response};
use super::{Role, Silence, SilenceKind, Status};

/// How long a node waits for its observers before it answers with their earlier results.
pub const OBSERVERS_WAIT: Duration = Duration::from_secs(1);
/// How long a report may be overdue.
const LATE: Duration = Duration::from_secs(2);
/// The pause between two connections grows by this much.
const PAUSE_STEP: Duration = Duration::from_secs(1);
/// How long a connection is used that brings no facts, as one to `repl-witness`.
const WATCH_RENEWAL: Duration = Duration::from_secs(5);

/// A node's report, or the reason why there is none.
pub type Reply = Result<Status, Silence>;

/// The age of the findings and facts in an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Look {
    /// All checks run first, so the answer shows a change that the operator has just made.
    Anew,
    /// The observers' latest results, for a caller that asks again and again.
    Latest,
}

/// Returns the report in an answer.
///
/// # Errors
/// The node's refusal.
pub fn report_in(answer: Response) -> Reply {
    match answer {
        Response::Status(report) => Ok(*report),
        Response::Error(error) => Err(error.message.into()),
        _ => Err("the answer is not a status".to_owned().into()),
    }
}

/// Asks a node for its report, without facts.
///
/// # Errors
/// The reason why the node sends no status.
pub fn status(client: &mut Client) -> Reply {
    client.submit(&Request::Status)?;
    report_in(client.receive(Some(LATE))?)
}

/// Asks a node once. If some of its facts are missing, the connection may have ended.
///
/// # Errors
/// The reason why the node sends no status.
pub fn ask(client: &mut Client, look: Look) -> Reply {
    let mut report = status(client)?;
    add_facts(client, &mut report, look)?;
    Ok(report)
}

/// The second half of [`ask`], for a caller that has the report.
///
/// # Errors
/// The reason why the node has stopped answering.
pub fn add_facts(client: &mut Client, report: &mut Status, look: Look) -> Result<(), ClientError> {
    let has_facts = report.role != Role::Witness;
    let facts = match look {
        _ if !report.can_push() => None,
        Look::Anew => renew(client, report)?,
        Look::Latest if has_facts => request_facts(client, false)?,
        Look::Latest => None,
    };
    report.facts = has_facts.then(|| facts.unwrap_or_default());
    Ok(())
}

/// Has a node repeat its checks, and replaces `report` with the one that follows them. Returns the
/// new facts, unless the node has none for this caller.
///
/// # Errors
/// The reason why the node has stopped answering.
pub fn renew(client: &mut Client, report: &mut Status) -> Result<Option<Facts>, ClientError> {
    if !report.can_push() {
        return Ok(None);
    }
    let facts = request_facts(client, true)?;
    if facts.is_some() {
        client.submit(&Request::Status)?;
        if let Response::Status(new) = client.receive(Some(LATE))? {
            *report = *new;
        }
    }
    Ok(facts)
}

fn request_facts(client: &mut Client, anew: bool) -> Result<Option<Facts>, ClientError> {
    client.submit(&Request::Facts { anew })?;
    Ok(match client.receive(Some(OBSERVERS_WAIT + LATE))? {
        Response::Facts(facts) => Some(facts),
        // The node's config lacks the asking host.
        _ => None,
    })
}

/// The times of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// The longest pause between two reports of a healthy node. `None` closes the connection after
    /// each report.
    pub push: Option<Duration>,
    /// How long one connection is used. Some faults show only when a new one is opened.
    pub renewal: Duration,
    /// The longest pause before a new connection.
    pub pause_max: Duration,
    /// The pause after a refusal, which the node may log.
    pub refused_pause: Duration,
}

/// Passes each reply of a node to `deliver`, until that returns `false`. Unparking the thread ends a
/// pause, and makes the next ones short.
pub fn follow(
    pace: Pace,
    connect: impl Fn() -> Result<Client, Silence>,
    mut deliver: impl FnMut(Reply) -> bool,
) {
    let mut usual = Duration::ZERO;
    loop {
        let began = Instant::now();
        let (reply, client) = match connect() {
            Ok(mut client) => (ask(&mut client, Look::Latest), pace.push.map(|_| client)),
            Err(silence) => (Err(silence), None),
        };
        if !deliver(reply.clone()) {
            return;
        }
        usual = pace.pause_max.min(usual + PAUSE_STEP);
        let pause = match (reply, client) {
            (Ok(first), Some(client)) => {
                if !stream(client, first, pace, &mut deliver) {
                    return;
                }
                usual = Duration::ZERO;
                PAUSE_STEP.saturating_sub(began.elapsed())
            }
            (Err(why), _) if why.kind == SilenceKind::Refused => pace.refused_pause,
            _ => usual,
        };
        let paused = Instant::now();
        park_timeout(pause);
        if paused.elapsed() < pause {
            usual = Duration::ZERO;
        }
    }
}

/// Passes on the pushed reports until the connection ends, or is due for its renewal. The next
/// connection shows why it has ended. Returns `false` if `deliver` has.
fn stream(
    mut client: Client,
    first: Status,
    pace: Pace,
    deliver: &mut impl FnMut(Reply) -> bool,
) -> bool {
    let (began, period) = (Instant::now(), pace.push.unwrap_or_default());
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    let (request, renewal) = match first.can_push() && first.facts != Some(Facts::default()) {
        true => (Request::Follow { period_ms }, pace.renewal),
        false => (Request::Watch, WATCH_RENEWAL),
    };
    let is_open = client.omit_repeats(&first).is_ok() && client.submit(&request).is_ok();
    let mut facts = first.facts;
    while is_open && began.elapsed() < renewal {
        match client.receive(Some(period + LATE)) {
            Ok(Response::Facts(new)) => facts = Some(new),
            Ok(Response::Status(mut report)) => {
                report.facts.clone_from(&facts);
                if !deliver(Ok(*report)) {
                    return false;
                }
            }
            Err(late @ ClientError::Late(_)) if !client.has_spare_path() => {
                return deliver(Err(late.into()));
            }
            _ => break,
        }
    }
    true
}
