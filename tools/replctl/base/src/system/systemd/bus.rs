//! This process's one D-Bus connection to systemd.
//!
//! A signal carries no state here: it only outdates the earlier answers. So a lost signal delays
//! a reader until its next full look, and a reader without a bus asks each time.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use zbus::message::Type;
use zbus::{Connection, Message, MessageStream, Variant};

use crate::system::mutex::lock;
use crate::system::step;

pub(super) const SYSTEMD: &str = "org.freedesktop.systemd1";
const BUS: &str = "org.freedesktop.DBus";
const ADDRESS: &str = "unix:path=/run/dbus/system_bus_socket";
/// `UnitNew` and `UnitRemoved` are left out, because each question about an unused unit causes them.
const SIGNALS: [&str; 4] = [
    "member='PropertiesChanged',arg0='org.freedesktop.systemd1.Unit'",
    "member='JobRemoved'",
    "member='Reloading'",
    "member='UnitFilesChanged'",
];
/// After this time the connection is given up. `systemctl` does not need the bus.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_PAUSE: Duration = Duration::from_secs(2);
/// The shortest time between two looks of [`Stamp::await_change`]. A job causes many signals.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// The most units whose state is kept. Each login has a new one.
const STATES_MAX: usize = 1024;

struct Link {
    connection: Option<Connection>,
    /// Counts the signals, and the changes of the connection.
    changes: u64,
    readers: Vec<Weak<Thread>>,
}

static LINK: Mutex<Link> = Mutex::new(Link {
    connection: None,
    changes: 0,
    readers: Vec::new(),
});

impl Link {
    fn announce(&mut self) {
        self.changes += 1;
        self.readers
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|reader| reader.unpark());
    }

    fn replace(&mut self, new: Option<Connection>) {
        if self.connection.is_some() || new.is_some() {
            self.connection = new;
            self.announce();
        }
    }
}

/// Connects on a thread, and again after each restart of the bus or of systemd.
pub fn keep_connected() -> Result<(), String> {
    let work = || loop {
        let _ = zbus::block_on(listen());
        lock(&LINK).replace(None);
        thread::sleep(RECONNECT_PAUSE);
    };
    step::spawn::<()>("systemd", work).map(drop)
}

async fn listen() -> zbus::Result<()> {
    let builder = zbus::connection::Builder::address(ADDRESS);
    let connection = builder.method_timeout(ANSWER_TIMEOUT).build().await?;
    let rules = SIGNALS.map(|rule| format!("type='signal',sender='{SYSTEMD}',{rule}"));
    let new_owner = format!("type='signal',member='NameOwnerChanged',arg0='{SYSTEMD}'");
    for rule in rules.iter().chain([&new_owner]) {
        connection
            .call_method(
                Some(BUS),
                "/org/freedesktop/DBus",
                Some(BUS),
                "AddMatch",
                rule,
            )
            .await?;
    }
    let (path, manager) = (
        "/org/freedesktop/systemd1",
        "org.freedesktop.systemd1.Manager",
    );
    connection
        .call_method(Some(SYSTEMD), path, Some(manager), "Subscribe", &())
        .await?;
    let mut states = States::default();
    let mut messages = MessageStream::from(&connection);
    lock(&LINK).replace(Some(connection));
    while let Some(message) = messages.next().await.transpose()? {
        if message.message_type() != Type::Signal || states.is_echo(&message) {
            continue;
        }
        // A new systemd process may not have the subscription.
        if message
            .header()
            .member()
            .is_some_and(|name| name.as_str() == "NameOwnerChanged")
        {
            break;
        }
        lock(&LINK).announce();
    }
    Ok(())
}

/// The time of each unit's last change of state, by its object.
#[derive(Default)]
struct States(HashMap<String, u64>);

impl States {
    /// Whether the signal repeats a unit's state. systemd loads an unused unit for each question, and
    /// then announces all its dependencies. A reader would wake itself without end.
    fn is_echo(&mut self, signal: &Message) -> bool {
        let (header, body) = (signal.header(), signal.body());
        if self.0.len() >= STATES_MAX {
            self.0.clear();
        }
        if let Ok((_, values, _)) =
            body.deserialize::<(&str, HashMap<&str, Variant<'_>>, Vec<&str>)>()
            && let Some(Variant::U64(at_us)) = values.get("StateChangeTimestampMonotonic")
            && let Some(path) = header.path()
        {
            return self.0.insert(path.to_string(), *at_us) == Some(*at_us);
        }
        false
    }
}

/// Returns the answer to a question, or `None` if there is no connection or the question fails.
pub(super) fn ask<T>(question: impl AsyncFnOnce(&Connection) -> zbus::Result<T>) -> Option<T> {
    let connection = lock(&LINK).connection.clone()?;
    zbus::block_on(async {
        let answer = question(&connection).await;
        if !matches!(answer, Ok(_) | Err(zbus::Error::MethodError(..))) {
            // A bus that hangs must not delay each question.
            let _ = connection.close().await;
        }
        answer.ok()
    })
}

/// Unparks the calling thread at each change, until the result is dropped.
#[must_use]
pub fn subscribe() -> Arc<Thread> {
    let (reader, mut link) = (Arc::new(thread::current()), lock(&LINK));
    link.readers.retain(|reader| reader.strong_count() > 0);
    link.readers.push(Arc::downgrade(&reader));
    reader
}

/// Dates an answer of systemd. Take it before the question.
#[derive(Clone, Copy)]
pub struct Stamp {
    at: Instant,
    changes: u64,
    is_connected: bool,
}

impl Stamp {
    pub fn now() -> Self {
        let link = lock(&LINK);
        Self {
            at: Instant::now(),
            changes: link.changes,
            is_connected: link.connection.is_some(),
        }
    }

    /// Whether systemd has announced a change since.
    pub fn is_outdated(self) -> bool {
        lock(&LINK).changes != self.changes
    }

    /// Whether the answer is younger than `limit`, and a change would have been announced.
    pub fn is_current(self, limit: Duration) -> bool {
        self.is_connected && self.at.elapsed() < limit && !self.is_outdated()
    }

    /// Waits until the answer is outdated, for at most `limit`.
    pub fn await_change(self, limit: Duration) {
        let (_subscription, began) = (subscribe(), Instant::now());
        while !self.is_outdated()
            && let Some(left) = limit.checked_sub(began.elapsed())
        {
            thread::park_timeout(left);
        }
        thread::sleep(LOOK_PAUSE.saturating_sub(began.elapsed()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_state_of_the_same_unit_is_an_echo() {
        let mut states = States::default();
        for (path, at_us, expected) in [
            ("/a", 7, false),
            ("/b", 7, false),
            ("/a", 7, true),
            ("/a", 8, false),
        ] {
            let values = HashMap::from([("StateChangeTimestampMonotonic", Variant::U64(at_us))]);
            let signal =
                Message::signal(path, BUS, "PropertiesChanged").build(&("", values, vec![""]));
            assert_eq!(states.is_echo(&signal.unwrap()), expected, "{path}");
        }
    }
}
