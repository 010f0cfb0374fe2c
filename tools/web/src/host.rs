//! Collects this host's report, starts and stops its services, and moves the managed service.
//!
//! Results are cached briefly, so many local and remote requests cost no more than a single
//! request.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use repl_base::system::mutex::lock;
use repl_cluster::admin::{Event, EventKind, EventObject, timestamp};
use repl_cluster::config::{Config, Node};
use repl_cluster::node::history;
use repl_operate::relocate::{self, MoveArgs};
use repl_volume::attach::{self, Attached};
use tokio::time::timeout;

use super::facts::{Action, Facts, Line, Service, Table};
use super::services::Services;
use super::timeline;

/// How long service states and attached volumes are cached.
const SERVICES_AGE: Duration = Duration::from_secs(1);
/// How long the phone list is cached.
const PHONES_AGE: Duration = Duration::from_secs(5);
/// An answer this old dates from an earlier visit to the page, and is no longer shown.
const EXPIRED: Duration = Duration::from_secs(30);
/// How long a request waits for a cached value to be refreshed.
const PATIENCE: Duration = Duration::from_millis(500);
/// How far back the history goes.
const HISTORY: Duration = Duration::from_secs(7 * 86_400);

/// The services of this host, and the cached parts of its report.
pub(super) struct Host {
    node: Node,
    services: Arc<Services>,
    states: Arc<Newest<Vec<Service>>>,
    phones: Arc<Newest<Option<Result<Table, String>>>>,
    attached: Arc<Newest<Vec<Attached>>>,
    history: Arc<Newest<Timeline>>,
    /// Held during a start, stop or move, so that only one runs at a time.
    acting: tokio::sync::Mutex<()>,
}

/// The cached history, with the stamp that the events file had when it was read.
type Timeline = (Option<Stamp>, Result<Vec<Line>, String>);
/// A file's modification time and length.
type Stamp = (SystemTime, u64);

/// Caches the latest result of a query that may be slow.
struct Newest<T> {
    answer: Mutex<Option<(Instant, T)>>,
    /// Held during a refresh, so that only one runs at a time.
    asking: Arc<tokio::sync::Mutex<()>>,
}

impl<T: Clone + Send + 'static> Newest<T> {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            answer: Mutex::default(),
            asking: Arc::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Option<(Instant, T)>> {
        lock(&self.answer)
    }

    /// Returns the cached value. If it is older than `age`, first starts a refresh with `ask` and
    /// waits up to `PATIENCE`. A slower refresh continues in the background, and a later call
    /// returns its result.
    async fn get(
        self: &Arc<Self>,
        age: Duration,
        ask: impl FnOnce(Option<T>) -> T + Send + 'static,
    ) -> Option<T> {
        let is_old = self
            .lock()
            .as_ref()
            .is_none_or(|(at, _)| at.elapsed() >= age);
        if is_old && let Ok(alone) = Arc::clone(&self.asking).try_lock_owned() {
            let last = self.lock().clone();
            self.lock().take_if(|(at, _)| at.elapsed() >= EXPIRED);
            let newest = Arc::clone(self);
            let work = tokio::task::spawn_blocking(move || {
                let found = ask(last.map(|(_, last)| last));
                *newest.lock() = Some((Instant::now(), found));
                drop(alone);
            });
            let _ = timeout(PATIENCE, work).await;
        }
        self.lock().as_ref().map(|(_, found)| found.clone())
    }
}

impl Host {
    pub(super) fn new(config: &Config, node: &Node) -> Self {
        Self {
            node: node.clone(),
            services: Arc::new(Services::new(config, node)),
            states: Newest::new(),
            phones: Newest::new(),
            attached: Newest::new(),
            history: Newest::new(),
            acting: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the report about this host.
    pub(super) async fn facts(&self) -> Facts {
        let services = Arc::clone(&self.services);
        let states = self.states.get(SERVICES_AGE, move |_| services.states());
        let services = Arc::clone(&self.services);
        let phones = self.phones.get(PHONES_AGE, move |_| services.phones());
        let node = self.node.clone();
        let history = self
            .history
            .get(Duration::ZERO, move |last| read_history(&node, last));
        let node = self.node.clone();
        let attached = self
            .attached
            .get(SERVICES_AGE, move |_| attach::attached(&node));
        let (states, history, phones, attached) = tokio::join!(states, history, phones, attached);
        let (history, no_history) = match history {
            Some((_, Ok(history))) => (history, None),
            Some((_, Err(why))) => (Vec::new(), Some(why)),
            None => (Vec::new(), None),
        };
        Facts {
            services: states.unwrap_or_default(),
            attached: attached.unwrap_or_default(),
            phones: phones.flatten(),
            history,
            no_history,
        }
    }

    /// Starts or stops a service on behalf of the user `by`, and records the command and its
    /// outcome in the history.
    pub(super) async fn act(&self, service: &str, action: Action, by: &str) -> Result<(), String> {
        let Some(found) = self.services.find(service).cloned() else {
            return Err(format!(
                "the config on {} has no service {service:?}",
                self.node.name
            ));
        };
        let services = Arc::clone(&self.services);
        let command = format!("{} {service}", action.word());
        self.run(by, command, move || services.act(&found, action))
            .await
    }

    /// Runs `replctl move` on behalf of the user `by`, and records it like [`Host::act`].
    pub(super) async fn move_service(
        &self,
        config: &Config,
        to: &str,
        when_idle: bool,
        by: &str,
    ) -> Result<(), String> {
        let config = config.clone();
        let here = self.node.clone();
        let args = MoveArgs::to(to, when_idle);
        let work = move || relocate::run(&config, &here, &args).map_err(|failure| failure.line());
        self.run(by, format!("move {to}"), work).await
    }

    async fn run(
        &self,
        by: &str,
        command: String,
        work: impl FnOnce() -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let Ok(_alone) = self.acting.try_lock() else {
            return Err(format!(
                "another start, stop or move is running on {}. Try again when it has finished",
                self.node.name
            ));
        };
        let done = tokio::task::spawn_blocking(work).await;
        let done = done.unwrap_or_else(|error| Err(error.to_string()));
        self.keep(by, command, &done);
        done
    }

    /// Logs a user's command and its outcome, and appends both to the node's events file.
    fn keep(&self, by: &str, command: String, done: &Result<(), String>) {
        let outcome = done.as_ref().err().map_or("done", String::as_str);
        let (node, resource) = (&self.node.name, &self.node.resource);
        eprintln!("replctl: {by}: {command} on {node}: {outcome}");
        let changes = [("by", by), ("command", &command), ("outcome", outcome)];
        let event = Event {
            time: timestamp(SystemTime::now()),
            kind: EventKind::Change,
            what: EventObject::Resource,
            name: resource.clone(),
            changes: changes
                .map(|(key, text)| (key.to_owned(), text.into()))
                .into(),
        };
        if let Err(error) = history::add(&self.node, &event) {
            eprintln!(
                "replctl: warning: cannot record the command in {}: {error}",
                self.node.events_file().display()
            );
        }
    }
}

/// Returns the timeline of the last seven days. Reuses `last` if the events file is unchanged.
fn read_history(node: &Node, last: Option<Timeline>) -> Timeline {
    let stamp = || {
        let file = std::fs::metadata(node.events_file()).ok()?;
        Some((file.modified().ok()?, file.len()))
    };
    let stamp = stamp();
    match last {
        Some((before, Ok(lines))) if before == stamp => (stamp, Ok(lines)),
        _ => {
            let since = SystemTime::now()
                .checked_sub(HISTORY)
                .unwrap_or(SystemTime::UNIX_EPOCH);
            let events = history::read_since(node, SystemTime::UNIX_EPOCH);
            let told = events.map(|events| timeline::timeline(&events, &timestamp(since)));
            (
                stamp,
                told.map_err(|error| format!("{}: {error}", node.events_file().display())),
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_command_is_bridged_by_a_recent_answer_but_not_by_an_expired_one() {
        for (age, expected) in [(Duration::ZERO, Some(1)), (EXPIRED, None)] {
            let newest = Newest::new();
            *newest.lock() = Some((Instant::now() - age, 1));
            let (_release, blocked) = std::sync::mpsc::channel();
            let slow = move |_| blocked.recv().unwrap_or(2);
            assert_eq!(newest.get(Duration::ZERO, slow).await, expected);
        }
    }

    #[tokio::test]
    async fn a_recent_answer_is_not_asked_for_again() {
        let newest = Newest::new();
        *newest.lock() = Some((Instant::now(), 1));
        assert_eq!(newest.get(HISTORY, |_| 2).await, Some(1));
    }

    #[test]
    fn the_history_is_read_again_only_after_its_file_has_changed() {
        let site = repl_testing::Site::new("a");
        let host = Host::new(&site.config, site.node());
        host.keep("anna", "stop sip".into(), &Ok(()));
        let emptied = (read_history(site.node(), None).0, Ok(Vec::new()));
        assert_eq!(read_history(site.node(), Some(emptied.clone())), emptied);
        host.keep("anna", "start sip".into(), &Err("no".into()));
        let lines = read_history(site.node(), Some(emptied)).1.unwrap();
        assert_eq!(
            Vec::from_iter(lines.iter().map(|line| &*line.text)),
            ["anna: start sip: no", "anna: stop sip: done"]
        );
    }
}
