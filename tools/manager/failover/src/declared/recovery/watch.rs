//! Compares FreeSWITCH's calls with its store, so that `status` shows whether they would be recovered.
//! Also ends the calls of which only one side was recovered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant, SystemTime};

use repl_base::system::{programs, step};
use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::impairment::impaired;
use repl_cluster::manager::admin::service::CallShare;
use repl_service::protocols::CallConsole;
use repl_service::protocols::freeswitch::console::{Console, Legs};
use repl_service::protocols::freeswitch::settings;
use repl_service::protocols::freeswitch::store::{self, Store};

use crate::declared::exchange::Exchange;

const PERIOD: Duration = Duration::from_secs(10);
/// The pause before a second look at a fault, or at a waiting leg.
const CONFIRM_PERIOD: Duration = Duration::from_secs(5);
/// How long the profiles, and a store without a change, count as read.
const FULL_LOOK: Duration = Duration::from_secs(60);

/// The rest after a requested forecast, as a multiple of its duration. A wait for a moment without
/// calls counts them often, and must not keep the store of a busy server locked.
const REST_FACTOR: u32 = 9;

/// Looks on a thread, until this value is dropped.
pub(crate) struct StoreWatch {
    _running: Arc<Sender<()>>,
}

impl StoreWatch {
    pub(crate) fn start(exchange: &Exchange) -> Result<Self, String> {
        let ((sender, requests), exchange) = (channel(), exchange.clone());
        let _running = Arc::new(sender);
        let running = Arc::downgrade(&_running);
        exchange.lock().forecaster = running.clone();
        let run = std::thread::current();
        step::spawn("calls", move || {
            let (mut looks, mut was_well) = (Looks::default(), false);
            loop {
                let result = judge(looks.next());
                let is_well = result.is_ok();
                let is_whole = result
                    .as_ref()
                    .is_ok_and(|calls| calls.count == calls.total);
                // The first look can fall into the recovery.
                let is_settled = is_whole || is_well && was_well;
                if is_well || !was_well {
                    publish(&exchange, Some(result));
                    run.unpark();
                }
                was_well = is_well;
                let pause = if is_settled && looks.waiting.is_empty() {
                    PERIOD
                } else {
                    CONFIRM_PERIOD
                };
                // A request must not hasten the next look, which can end a waiting leg.
                let due = Instant::now() + pause;
                while let Some(left) = due.checked_duration_since(Instant::now()) {
                    match requests.recv_timeout(left) {
                        Ok(()) => {
                            let began = Instant::now();
                            let forecast = is_well.then(|| looks.forecast());
                            publish(&exchange, forecast.and_then(Result::ok).map(Ok));
                            let rest = began.elapsed() * REST_FACTOR;
                            std::thread::sleep(
                                rest.min(due.saturating_duration_since(Instant::now())),
                            );
                        }
                        Err(RecvTimeoutError::Timeout) => break,
                        Err(RecvTimeoutError::Disconnected) => return,
                    }
                }
                // The run may have ended during a rest.
                if running.strong_count() == 0 {
                    return;
                }
            }
        })?;
        Ok(Self { _running })
    }
}

/// Without a `result`, the previous one stays.
fn publish(exchange: &Exchange, result: Option<Result<CallShare, Problem>>) {
    exchange.tell(|shared| {
        shared.call_store = result.or(shared.call_store.take());
        shared.forecast_at = Some(Instant::now());
    });
}

/// Adds the faults that the next start would meet, and the remedy. A start mends all other faults.
fn judge(look: Result<CallShare, String>) -> Result<CallShare, Problem> {
    let lost = |why| impaired(format!("calls would not be recovered, because {why}"));
    programs::require(&[store::PROGRAM])
        .map_err(|why| why.to_string())
        .and_then(|()| settings::check_recovery())
        .map_err(lost)?;
    let step = "at a moment without calls, restart it";
    look.map_err(|why| lost(why).run(step, "systemctl restart freeswitch"))
}

/// The store's legs, and when they were read.
struct Reading {
    at: Instant,
    changed_at: SystemTime,
    legs: BTreeSet<String>,
    /// The legs of each call that would return.
    returning: Vec<Vec<String>>,
}

impl Reading {
    fn share_of(&self, live: &Legs, total: u32) -> CallShare {
        let is_live = |ids: &&Vec<String>| ids.iter().all(|id| live.contains_key(id));
        let count = u32::try_from(self.returning.iter().filter(is_live).count())
            .map_or(total, |count| count.min(total));
        CallShare { count, total }
    }
}

#[derive(Default)]
struct Looks {
    console: Console,
    reading: Option<Reading>,
    /// The legs in which the server and the store differed at the last look.
    doubted: BTreeSet<String>,
    /// The legs that were waiting at the last look.
    waiting: BTreeSet<String>,
}

impl Looks {
    /// Compares the server with its store, and returns the calls that would return.
    fn next(&mut self) -> Result<CallShare, String> {
        let known = self.reading.take();
        let (live, total) = self.live_calls()?;
        self.end_abandoned(&live)?;
        let reading = self.read_store(known)?;
        compare(&live, &reading.legs, &mut self.doubted)?;
        Ok(self.reading.insert(reading).share_of(&live, total))
    }

    /// Like [`Self::next`], but ends no call and doubts no leg.
    fn forecast(&mut self) -> Result<CallShare, String> {
        let known = self.reading.take();
        let (live, total) = self.live_calls()?;
        let reading = self.read_store(known)?;
        Ok(self.reading.insert(reading).share_of(&live, total))
    }

    /// Returns the server's legs, and its number of calls.
    fn live_calls(&mut self) -> Result<(Legs, u32), String> {
        let live = self
            .console
            .legs()
            .map_err(|why| format!("{why}: let mod_event_socket accept this host"))?;
        let shown = self.console.show_calls(false);
        let total = shown
            .and_then(|shown| self.console.count_in(&shown))
            .ok_or("FreeSWITCH does not count its calls")?;
        Ok((live, total))
    }

    fn read_store(&mut self, known: Option<Reading>) -> Result<Reading, String> {
        let store = Store::installed();
        let changed_at = store.changed_at().ok_or(NOT_WRITTEN)?;
        let is_current = |known: &Reading| {
            known.changed_at == changed_at
                && known.at.elapsed() < FULL_LOOK
                && self.doubted.is_empty()
        };
        Ok(match known.filter(is_current) {
            Some(known) => known,
            None => {
                self.check_profiles()?;
                let (at, calls) = (Instant::now(), store.calls()?);
                let returning = calls.iter().filter(|call| call.would_return());
                Reading {
                    at,
                    changed_at,
                    legs: calls.iter().flat_map(|call| call.ids().cloned()).collect(),
                    returning: returning
                        .map(|call| call.ids().cloned().collect())
                        .collect(),
                }
            }
        })
    }

    fn end_abandoned(&mut self, live: &Legs) -> Result<(), String> {
        let waiting = live.iter().filter(|(_, leg)| leg.is_waiting);
        let before = std::mem::replace(
            &mut self.waiting,
            waiting.map(|(id, _)| id.clone()).collect(),
        );
        before
            .intersection(&self.waiting)
            .try_for_each(|id| self.console.end_if_abandoned(id))
    }

    fn check_profiles(&mut self) -> Result<(), String> {
        let profiles = self.console.sip_settings()?.profiles();
        match profiles.iter().find(|profile| !profile.tracks_calls) {
            Some(profile) => Err(format!(
                "the SIP profile {} lacks track-calls = true",
                profile.name
            )),
            None if profiles.is_empty() => Err("FreeSWITCH has no SIP profile".to_owned()),
            None => Ok(()),
        }
    }
}

const NOT_WRITTEN: &str = "FreeSWITCH does not write to calls.db";

/// Calls begin and end between the two readings, so only a leg that differs twice is a fault.
fn compare(
    live: &Legs,
    stored: &BTreeSet<String>,
    doubted: &mut BTreeSet<String>,
) -> Result<(), String> {
    let missing = live
        .iter()
        .filter(|(id, leg)| leg.is_established && !stored.contains(*id));
    let ended = stored.iter().filter(|id| !live.contains_key(*id));
    let differing = missing.map(|(id, _)| id).chain(ended).cloned().collect();
    let before = std::mem::replace(doubted, differing);
    match before.intersection(doubted).next() {
        _ if stored.contains(store::UNUSED) => Err(NOT_WRITTEN.to_owned()),
        Some(id) if live.contains_key(id) => Err("an answered call is not in calls.db".to_owned()),
        Some(_) => Err("calls.db has a call that has ended".to_owned()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_service::protocols::freeswitch::console::Leg;

    #[test]
    fn only_a_lasting_difference_or_an_unused_store_is_a_fault() {
        let mut doubted = BTreeSet::new();
        for (live, stored, fault) in [
            ("", store::UNUSED, Some("does not write")),
            ("", "", None),
            ("a ringing", "", None),
            ("a b ringing", "a", None),
            ("a b", "a", Some("is not in")),
            ("b", "a b", None),
            ("b", "a b", Some("has ended")),
            ("b", "b", None),
        ] {
            let legs = live.split_whitespace().map(|id| {
                (
                    id.into(),
                    Leg {
                        is_established: id != "ringing",
                        is_waiting: false,
                    },
                )
            });
            let ids = stored.split_whitespace().map(str::to_owned);
            match (
                compare(&legs.collect(), &ids.collect(), &mut doubted),
                fault,
            ) {
                (Err(why), Some(words)) => assert!(why.contains(words), "{why}"),
                (result, _) => assert_eq!(result.err().as_deref(), fault, "{live}; {stored}"),
            }
        }
    }
}
