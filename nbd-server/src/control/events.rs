//! Records the changes of the status in the event history.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use serde_json::Value;

use crate::admin::{Event, EventKind, Report, Status, changes, timestamp};
use crate::control::common::{Context, resource_event};

/// How often to poll for changes that send no notification.
const TICK: Duration = Duration::from_secs(1);

/// Keys that change too often. An event that has only these keys is not recorded.
const VOLATILE_KEYS: [&str; 4] = [
    "health_reason",
    "notice",
    "connection_reason",
    "nbd_clients",
];

/// Records the changes of this node's status.
pub(super) async fn run(cx: Rc<Context>, report: impl Fn() -> Report) {
    let history = &cx.history;
    let mut changed = cx.changes.subscribe();
    let mut before: Option<Status> = None;
    loop {
        changed.mark_unchanged();
        let status = report().status;
        let time = timestamp(SystemTime::now());
        let is_worth_recording = |event: &Event| {
            let is_volatile = |key: &String| VOLATILE_KEYS.contains(&key.as_str());
            event.kind != EventKind::Change || !event.changes.keys().all(is_volatile)
        };
        let events = changes(before.as_ref(), &status, &time);
        events
            .into_iter()
            .filter(is_worth_recording)
            .for_each(|event| history.keep(event));
        let found = before
            .as_ref()
            .map(|before| integrity_changes(before, &status));
        if let Some(found) = found.filter(|f| !f.is_empty()) {
            history.keep(resource_event(&status.resource, found));
        }
        before = Some(status);
        tokio::select! {
            _ = changed.changed() => {}
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

/// Returns the changed counts of bad, repaired and lost blocks, and the result of a verification
/// that has ended.
fn integrity_changes(before: &Status, after: &Status) -> BTreeMap<String, Value> {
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
