//! Keeps what happens to this node and what operators have it do, for `replctl events --since`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use serde_json::Value;

use super::Shared;
use crate::admin::{
    AdminError, Event, EventKind, EventObject, Response, Status, changes, timestamp,
};

/// Things that nobody is told of are looked at this often.
const TICK: Duration = Duration::from_secs(1);

/// What moves too often to be kept for itself.
const RESTLESS: [&str; 4] = [
    "health_reason",
    "notice",
    "connection_reason",
    "nbd_clients",
];

/// Keeps the changes of this node's status.
pub(super) async fn run(shared: Rc<Shared>) {
    let Some(history) = &shared.history else {
        return;
    };
    let mut changed = shared.changed.subscribe();
    let mut before: Option<Status> = None;
    loop {
        changed.mark_unchanged();
        let status = shared.status();
        let time = timestamp(SystemTime::now());
        let lasts = |event: &Event| {
            let restless = |key: &String| RESTLESS.contains(&key.as_str());
            event.kind != EventKind::Change || !event.changes.keys().all(restless)
        };
        let events = changes(before.as_ref(), &status, &time);
        events
            .into_iter()
            .filter(lasts)
            .for_each(|event| history.keep(event));
        let found = before.as_ref().map(|before| findings(before, &status));
        if let Some(found) = found.filter(|f| !f.is_empty()) {
            history.keep(of_resource(&status.resource, found));
        }
        before = Some(status);
        tokio::select! {
            _ = changed.changed() => {}
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

/// Blocks that were found bad, mended or lost, and how a verification ended.
fn findings(before: &Status, after: &Status) -> BTreeMap<String, Value> {
    let (was, is) = (&before.integrity, &after.integrity);
    let counts = [
        ("bad_blocks", was.bad_blocks, is.bad_blocks),
        ("repaired_blocks", was.repaired_blocks, is.repaired_blocks),
        ("lost_blocks", was.lost_blocks, is.lost_blocks),
    ];
    let moved = counts.into_iter().filter(|(_, was, is)| was != is);
    let mut found: BTreeMap<String, Value> = moved
        .map(|(key, _, is)| (key.to_owned(), is.into()))
        .collect();
    let last = |status: &Status| status.verify.last.as_ref().map(|v| v.ended.clone());
    if let Some(verified) = &after.verify.last
        && last(before) != last(after)
    {
        let result = match (verified.clean, verified.finished) {
            (true, _) => "all copies are intact and identical",
            (false, true) => "problems remain, see replctl status",
            (false, false) => "it did not finish",
        };
        found.insert("verified".to_owned(), result.into());
    }
    found
}

fn of_resource(resource: &str, changes: BTreeMap<String, Value>) -> Event {
    Event {
        time: timestamp(SystemTime::now()),
        kind: EventKind::Change,
        what: EventObject::Resource,
        name: resource.to_owned(),
        changes,
    }
}

impl Shared {
    /// Keeps what somebody had this node do, and what came of it. Whoever is refused the same again and again is kept once.
    pub(super) fn keep_command(&self, command: String, result: &Result<Response, AdminError>) {
        let outcome = match result {
            Ok(_) => "done".to_owned(),
            Err(error) => error.message.clone(),
        };
        let last = (command, outcome);
        if self.last_command.replace(last.clone()) == last && result.is_err() {
            return;
        }
        let (command, outcome) = last;
        let changes = [("command", command), ("outcome", outcome)];
        let changes = changes.map(|(key, text)| (key.to_owned(), text.into()));
        if let Some(history) = &self.history {
            history.keep(of_resource(&self.config().resource, changes.into()));
        }
    }
}
