//! The event history of this node, for `replctl events --since`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::SystemTime;

use repl_cluster::admin::{AdminError, Event, EventKind, EventObject, timestamp};
use repl_cluster::node::history::Writer;
use serde_json::Value;

/// Records events and operators' commands.
#[derive(Debug)]
pub(crate) struct History {
    resource: String,
    /// `None` if the writer's thread could not be started.
    writer: Option<Writer>,
    /// The last recorded command and its outcome.
    last_command: RefCell<(String, String)>,
}

impl History {
    pub(super) fn new(resource: &str, writer: Option<Writer>) -> Self {
        Self {
            resource: resource.to_owned(),
            writer,
            last_command: RefCell::default(),
        }
    }

    pub(crate) fn keep(&self, event: Event) {
        if let Some(writer) = &self.writer {
            writer.keep(event);
        }
    }

    /// Records a command and its outcome. A refusal that repeats the previous one is not recorded.
    pub(crate) fn record_command<T>(&self, command: String, result: &Result<T, AdminError>) {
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
        self.keep(resource_event(&self.resource, changes.into()));
    }
}

/// Returns a change of the resource that happens now.
pub(crate) fn resource_event(resource: &str, changes: BTreeMap<String, Value>) -> Event {
    Event {
        time: timestamp(SystemTime::now()),
        kind: EventKind::Change,
        what: EventObject::Resource,
        name: resource.to_owned(),
        changes,
    }
}
