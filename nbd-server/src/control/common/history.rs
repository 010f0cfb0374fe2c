//! The event history of this node, for `replctl events --since`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::SystemTime;

use repl_cluster::admin::adjusted::Line;
use repl_cluster::admin::{AdminError, Event, EventKind, EventObject, bounded_line, timestamp};
use repl_cluster::node::history::Writer;
use serde_json::Value;

/// Records events and operators' commands.
#[derive(Debug)]
pub(crate) struct History {
    resource: String,
    /// `None` if the writer's thread could not be started.
    writer: Option<Writer>,
    /// The last recorded command and its outcome.
    last_command: RefCell<BTreeMap<String, Value>>,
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

    /// Records a command with its sender and its outcome. A refusal that repeats the previous one is
    /// not recorded.
    pub(crate) fn record_command<T>(
        &self,
        by: &str,
        command: &str,
        result: &Result<T, AdminError>,
    ) {
        self.record_with_lines(by, command, result, &[]);
    }

    /// Like [`Self::record_command`], with the lines that `adjust` has printed.
    pub(crate) fn record_with_lines<T>(
        &self,
        by: &str,
        command: &str,
        result: &Result<T, AdminError>,
        lines: &[Line],
    ) {
        let outcome = result
            .as_ref()
            .map_or_else(|error| error.message.as_str(), |_| "done");
        let mut event = Event::command(&self.resource, by, command, outcome);
        if self.last_command.replace(event.changes.clone()) == event.changes && result.is_err() {
            return;
        }
        if !lines.is_empty() {
            let texts = Vec::from_iter(lines.iter().map(|line| bounded_line(&line.text)));
            event
                .changes
                .insert("result".to_owned(), texts.join("; ").into());
        }
        self.keep(event);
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
