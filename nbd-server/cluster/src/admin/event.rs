//! Events: the differences between two statuses, one event for each object of the resource.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Status;

/// The current state of an object, a change to it, or its removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The time in UTC, such as `2026-01-31T12:00:00.123Z`.
    pub time: String,
    /// The kind of event.
    pub kind: EventKind,
    /// The type of the object.
    pub what: EventObject,
    /// The name of the object.
    pub name: String,
    /// The object's state. A `change` event has only the keys that changed.
    pub changes: BTreeMap<String, Value>,
}

/// The kind of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// The object exists. This is its first event.
    Exists,
    /// The object changed.
    Change,
    /// The object was removed.
    Destroy,
}

/// The type of object that an event describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventObject {
    /// The resource on this node.
    Resource,
    /// A volume on this node.
    Volume,
    /// Another node.
    Peer,
}

impl Event {
    /// Returns the entry for a command that has ended now. `by` names its sender.
    #[must_use]
    pub fn command(resource: &str, by: &str, command: &str, outcome: &str) -> Self {
        let changes = [("by", by), ("command", command), ("outcome", outcome)];
        Self {
            time: timestamp(SystemTime::now()),
            kind: EventKind::Change,
            what: EventObject::Resource,
            name: resource.to_owned(),
            changes: changes
                .map(|(key, text)| (key.to_owned(), text.into()))
                .into(),
        }
    }
}

/// Consecutive events of one history file, for another host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPart {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The offset of the next part. `None` at the end of the file.
    pub next_bytes: Option<u64>,
}

impl fmt::Display for Event {
    /// Formats the event as `TIME change peer pbx-b connection:Connecting replication:Off`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            EventKind::Exists => "exists",
            EventKind::Change => "change",
            EventKind::Destroy => "destroy",
        };
        let what = match self.what {
            EventObject::Resource => "resource",
            EventObject::Volume => "volume",
            EventObject::Peer => "peer",
        };
        write!(f, "{} {kind} {what} {}", self.time, self.name)?;
        for (key, value) in &self.changes {
            match value {
                Value::String(text) if is_word(text) => {
                    write!(f, " {key}:{text}")?;
                }
                other => write!(f, " {key}:{other}")?,
            }
        }
        Ok(())
    }
}

/// Returns whether a value can be printed without quotes.
fn is_word(text: &str) -> bool {
    let breaks = |c: char| c.is_whitespace() || c.is_control() || c == '"';
    !text.is_empty() && !text.contains(breaks)
}

type Objects = BTreeMap<(EventObject, String), BTreeMap<String, Value>>;

/// Returns the events that lead from `before` to `after`. Without `before`, returns an `exists`
/// event for each object. Counters that change with every write are left out.
pub fn changes(before: Option<&Status>, after: &Status, time: &str) -> Vec<Event> {
    let old = before.map(objects).unwrap_or_default();
    let new = objects(after);
    let event = |kind, (what, name): &(EventObject, String), changes| Event {
        time: time.to_owned(),
        kind,
        what: *what,
        name: name.clone(),
        changes,
    };
    let mut events = Vec::new();
    for (key, state) in &new {
        match old.get(key) {
            None => events.push(event(EventKind::Exists, key, state.clone())),
            Some(was) => {
                let differs = state.iter().filter(|(k, v)| was.get(*k) != Some(*v));
                let differs: BTreeMap<_, _> =
                    differs.map(|(k, v)| (k.clone(), v.clone())).collect();
                if !differs.is_empty() {
                    events.push(event(EventKind::Change, key, differs));
                }
            }
        }
    }
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        events.push(event(EventKind::Destroy, key, BTreeMap::new()));
    }
    events
}

fn objects(status: &Status) -> Objects {
    let state = |pairs: Vec<(&str, Value)>| {
        pairs
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    };
    let mut objects = Objects::from([(
        (EventObject::Resource, status.resource.clone()),
        state(vec![
            ("role", status.role.as_str().into()),
            ("epoch", status.epoch.into()),
            ("primary", status.primary.clone().into()),
            ("quorum", status.quorum.into()),
            ("fenced", status.fenced.into()),
            ("suspended", status.suspended.as_str().into()),
            ("early", None::<bool>.into()),
            ("health", status.health.as_str().into()),
            ("health_reason", status.health_reason.clone().into()),
            ("notice", status.notice.clone().into()),
        ]),
    )]);
    objects.extend(status.volumes.iter().map(|volume| {
        (
            (EventObject::Volume, volume.name.clone()),
            state(vec![
                ("size", volume.size.into()),
                ("disk_state", volume.disk_state.as_str().into()),
                ("nbd_clients", volume.nbd_clients.into()),
            ]),
        )
    }));
    objects.extend(status.peers.iter().map(|peer| {
        (
            (EventObject::Peer, peer.name.clone()),
            state(vec![
                ("role", peer.role.as_str().into()),
                ("connection", peer.connection.as_str().into()),
                ("replication", peer.replication.as_str().into()),
                ("fenced", peer.fenced.into()),
                ("disk_state", peer.disk_state.as_str().into()),
                ("connection_reason", peer.connection_reason.clone().into()),
            ]),
        )
    }));
    objects
}

/// Formats a wall-clock time in UTC, with milliseconds.
pub fn timestamp(time: SystemTime) -> String {
    // The format ends with the year 9999.
    let last = UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_millis(time.clamp(UNIX_EPOCH, last)).to_string()
}
