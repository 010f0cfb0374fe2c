//! Compares the looks of one run with the record, and updates the record.
//!
//! A missing item that worked last on another host becomes a loss. One that has worked on this host
//! only leaves the record, because a start has not caused its absence.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use repl_cluster::tls::served::Certificate;

use super::{Entry, Item, Look, Record, State};

/// How long an item may take to return. Servers repeat a failed registration after a minute.
pub const PATIENCE: Duration = Duration::from_secs(70);
/// How long a firewall may take to admit packets to a port that is open.
const FIREWALL_PATIENCE: Duration = Duration::from_secs(30);
/// How long a port of the phones may take in an urgent look. The phones have no service meanwhile.
const URGENT_PATIENCE: Duration = Duration::from_secs(5);
/// How long a server's own test of a trunk may take, once it is due.
const TRUNK_TEST_TIME: Duration = Duration::from_secs(15);
/// How long an item stays recorded after it has stopped working. The checks notice a crashed server
/// within this time, so the failover still has the whole record.
const LINGER: Duration = Duration::from_secs(10);
/// How long a failed item must be unlisted to count as deleted. A reload unlists it for a moment.
const DELETION_TIME: Duration = Duration::from_secs(40);
/// The fewest failed tests for a decision. On a stalled host, time passes without tests.
const MISSES_MIN: u32 = 3;
pub const ENTRIES_MAX: usize = 4000;

/// An unbroken series of tests that an item has not passed.
struct Doubt {
    since: Duration,
    misses: u32,
    is_decided: bool,
}

/// The kinds of settings that name an item, as in an [`Entry`].
#[derive(Clone, Copy, Default)]
struct Settings {
    is_configured: bool,
    has_side_setting: bool,
}

/// The state of one run. All times count from its start.
pub struct Comparison {
    host: String,
    doubts: BTreeMap<Item, Doubt>,
    /// When the server last listed each failed item.
    listed_at: BTreeMap<Item, Duration>,
    /// The settings that have named each listed item on this host. A deleted setting stays in effect
    /// until a reload, and its item may fail, leave the record and return meanwhile.
    named_by: BTreeMap<Item, Settings>,
}

impl Comparison {
    pub fn new(host: &str) -> Self {
        Self {
            host: host.to_owned(),
            doubts: BTreeMap::new(),
            listed_at: BTreeMap::new(),
            named_by: BTreeMap::new(),
        }
    }

    /// Whether every tested item has a result.
    pub fn is_settled(&self) -> bool {
        self.doubts.values().all(|doubt| doubt.is_decided)
    }

    /// Whether the tests of this run have found a port of the phones to be lost.
    pub fn lacks_phone_port(&self, record: &Record) -> bool {
        record.losses(&self.host).any(|(item, entry)| {
            entry.is_phone_port && self.doubts.get(item).is_some_and(|doubt| doubt.is_decided)
        })
    }

    /// Whether the next look must test the item again.
    pub fn needs_test(&self, record: &Record, item: &Item) -> bool {
        self.doubts.contains_key(item) || record.awaits(item, &self.host)
    }

    pub fn step(&mut self, record: &mut Record, look: &Look, now: Duration) {
        let mut has_fewer_parts = record.units.iter().any(|unit| !look.units.contains(unit));
        record.units.clone_from(&look.units);
        let listed = look.answers.iter().flat_map(|own| own.states.keys());
        let items = listed
            .chain(look.states.keys())
            .chain(record.entries.keys());
        let mut earlier = std::mem::take(&mut self.doubts);
        for item in BTreeSet::from_iter(items.cloned()) {
            self.note_settings(record, look, &item);
            let state = judged_state(record, look, &item, &self.host);
            let is_recorded = record.entries.contains_key(&item);
            let is_orphan = item
                .parent()
                .is_some_and(|port| !record.entries.contains_key(&port));
            match state {
                _ if is_orphan => record.set_aside(&item),
                Some(State::Transient) if !is_recorded => {}
                Some(State::Works | State::Transient) => self.confirm(record, look, item),
                _ if is_recorded && self.is_deleted(record, look, &item, now) => {
                    has_fewer_parts |= matches!(item, Item::Module(_));
                    record.entries.remove(&item);
                }
                // A drill also waits for the first test of a new trunk.
                Some(state) if is_recorded || matches!(state, State::Due(_)) => {
                    let doubt = earlier.remove(&item);
                    self.miss(record, look, item, state, doubt, now);
                }
                _ => {}
            }
        }
        self.listed_at
            .retain(|item, _| record.awaits(item, &self.host));
        self.named_by
            .retain(|item, _| look.state(item) != Some(State::Absent));
        if has_fewer_parts {
            // Any port without a known setting may have belonged to the removed unit or module.
            record.entries.retain(|item, entry| {
                !matches!(item, Item::Port(_))
                    || entry.is_configured
                    || look.states.contains_key(item)
            });
        }
    }

    fn note_settings(&mut self, record: &Record, look: &Look, item: &Item) {
        let answers = look.answers.as_ref();
        let entry = record.entries.get(item).filter(|old| old.host == self.host);
        let named_by = self.named_by.entry(item.clone()).or_default();
        named_by.is_configured |= answers.is_some_and(|own| own.names(item))
            || entry.is_some_and(|old| old.is_configured);
        named_by.has_side_setting |= answers.is_some_and(|own| own.side.names(item))
            || entry.is_some_and(|old| old.has_side_setting);
    }

    fn confirm(&self, record: &mut Record, look: &Look, item: Item) {
        let old = record.entries.get(&item);
        if old.is_none() && record.entries.len() >= ENTRIES_MAX {
            return;
        }
        let mut lacking_hosts = record.dormant.remove(&item).unwrap_or_default();
        lacking_hosts.extend(old.iter().flat_map(|old| old.lacking_hosts.clone()));
        lacking_hosts.remove(&self.host);
        // Only an item that returns on another host without its setting has another source.
        let kept = old.filter(|old| old.host == self.host || look.answers.is_none());
        let named_by = self.named_by[&item];
        let entry = Entry {
            host: self.host.clone(),
            is_configured: named_by.is_configured || kept.is_some_and(|old| old.is_configured),
            has_side_setting: named_by.has_side_setting
                || kept.is_some_and(|old| old.has_side_setting),
            is_phone_port: look.is_phone_port(&item) || kept.is_some_and(|old| old.is_phone_port),
            lost_on: None,
            lacking_hosts,
            certificate: look.certificates.get(&item).cloned(),
        };
        // An accepted certificate works too, but is not the one that was lost.
        if (entry.certificate.is_none() || record.awaits(&item, &self.host))
            && let Some(hosts) = record.accepted.get_mut(&item)
        {
            hosts.remove(&self.host);
            record.accepted.retain(|_, hosts| !hosts.is_empty());
        }
        record.entries.insert(item, entry);
    }

    /// Whether the setting of a recorded item is gone. Its absence alone does not show that: a host
    /// with an old cache or without its database lists no trunks either.
    fn is_deleted(&self, record: &Record, look: &Look, item: &Item, now: Duration) -> bool {
        if item
            .address()
            .is_some_and(|ip| !look.addresses.contains(&ip))
        {
            return true;
        }
        let Some(answers) = &look.answers else {
            return false;
        };
        let entry = &record.entries[item];
        match (item, look.state(item)) {
            (Item::Audio(at), _) => answers
                .audio_sample()
                .is_some_and(|own| !own.contains(&at.port())),
            (_, Some(State::Disabled)) => true,
            _ if entry.is_configured || entry.has_side_setting => {
                !answers.names(item) && !answers.side.names(item)
            }
            (_, Some(State::Absent)) => self
                .listed_at
                .get(item)
                .is_some_and(|at| now >= *at + DELETION_TIME),
            _ => false,
        }
    }

    fn miss(
        &mut self,
        record: &mut Record,
        look: &Look,
        item: Item,
        state: State,
        earlier: Option<Doubt>,
        now: Duration,
    ) {
        let is_accepted = record
            .accepted
            .get(&item)
            .is_some_and(|hosts| hosts.contains(&self.host));
        let is_awaited = record.awaits(&item, &self.host) && !is_accepted;
        let patience = match state {
            State::Due(period) => PATIENCE.max(period + TRUNK_TEST_TIME),
            _ if !is_awaited => LINGER,
            _ if look.is_urgent && look.is_phone_port(&item) => URGENT_PATIENCE,
            _ if item.needs_knock() => FIREWALL_PATIENCE,
            _ => PATIENCE,
        };
        if state != State::Absent {
            self.listed_at.insert(item.clone(), now);
        }
        let (since, misses) =
            earlier.map_or((now, 1), |old| (old.since, old.misses.saturating_add(1)));
        let is_decided =
            misses >= MISSES_MIN && (now >= since + patience || record.is_lost(&item, &self.host));
        match record.entries.get_mut(&item).filter(|_| is_decided) {
            Some(entry) if is_awaited => {
                entry.is_phone_port |= look.is_phone_port(&item);
                entry.lost_on = Some(self.host.clone());
                entry.lacking_hosts.insert(self.host.clone());
            }
            Some(_) => record.set_aside(&item),
            None => {}
        }
        self.doubts.insert(
            item,
            Doubt {
                since,
                misses,
                is_decided,
            },
        );
    }
}

/// Like [`Look::state`], but an awaited port that presents the wrong certificate fails.
fn judged_state(record: &Record, look: &Look, item: &Item, host: &str) -> Option<State> {
    let old = record
        .entries
        .get(item)
        .and_then(|entry| entry.certificate.as_ref());
    match old.zip(look.certificates.get(item)) {
        Some((old, new)) if record.awaits(item, host) && !replaces(new, old) => Some(State::Fails),
        _ => look.state(item),
    }
}

/// Whether `new` is the certificate `old`, its renewal, or one that was issued since. A server may
/// load a renewal only at its next start.
fn replaces(new: &Certificate, old: &Certificate) -> bool {
    let is_same_kind = new.subject == old.subject && new.is_self_signed == old.is_self_signed;
    // A server that misses its certificate may sign one of its own.
    let is_downgrade = new.is_self_signed && !old.is_self_signed;
    is_same_kind && new.begins_at >= old.begins_at || !is_downgrade && new.begins_at >= old.read_at
}
