//! Logs, records and counts each outage of the service once, and queues it for `[notify]`.
//!
//! `auto-failover` repeats its latest outages in every report. A file in `run_dir` keeps the next
//! `repld` from taking them for new ones, and holds the notifications that have yet to be sent.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use repl_cluster::admin::bounded_line;
use repl_cluster::host::{bounded, durable};
use repl_cluster::manager::admin::impairment::PLANNED_KEY;
use repl_cluster::manager::admin::service::{CallShare, Outage, Remedy, ReturnedCalls};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::control::common::news::{Ending, Recovery, Totals};
use crate::control::common::{Context, resource_event};
use crate::control::runtime;

/// The most outages that are read from one report, and that wait for the notify command.
const OUTAGES_MAX: usize = 32;
/// A service that has kept its calls is notified only after a silence of this length.
const NOTICEABLE_MS: u64 = 3000;
/// How long a notification waits for the file.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The contents of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Ledger {
    /// The `ended_ms` of the outages in the latest report that had a new one.
    known: Vec<u64>,
    unsent: VecDeque<Recovery>,
}

/// The outages that have ended on this host.
#[derive(Debug)]
pub(in crate::control) struct Outages {
    cx: Rc<Context>,
    ledger: RefCell<Ledger>,
    totals: Cell<Totals>,
    /// The lock keeps the writes in order.
    file: Mutex<PathBuf>,
}

impl Outages {
    pub(in crate::control) fn load(cx: &Rc<Context>) -> Self {
        let file = cx.node().run_dir.join("outages.json");
        // Without the file, an outage is at worst reported again.
        let bytes = bounded::read(&file).unwrap_or_default();
        Self {
            cx: Rc::clone(cx),
            ledger: RefCell::new(serde_json::from_slice(&bytes).unwrap_or_default()),
            totals: Cell::default(),
            file: Mutex::new(file),
        }
    }

    /// Returns the sums since this process started.
    pub(in crate::control) fn totals(&self) -> Totals {
        self.totals.get()
    }

    /// Handles the new ones among the outages of a report.
    pub(in crate::control) fn note(self: &Rc<Self>, reported: &[Outage]) {
        let reported = &reported[reported.len().saturating_sub(OUTAGES_MAX)..];
        let is_complete = |outage: &&Outage| outage.calls != Some(ReturnedCalls::Counting);
        let reported = Vec::from_iter(reported.iter().take_while(is_complete));
        let mut ledger = self.ledger.borrow_mut();
        let new = Vec::from_iter(
            reported
                .iter()
                .filter(|o| !ledger.known.contains(&o.ended_ms)),
        );
        if new.is_empty() {
            return;
        }
        ledger.known = reported.iter().map(|outage| outage.ended_ms).collect();
        for outage in new {
            let recovery = describe(&self.cx.node().name, outage);
            self.record(&recovery, outage);
            let matters =
                recovery.ending != Ending::Continued || recovery.length_ms >= NOTICEABLE_MS;
            if matters && self.cx.config().notify.is_some() {
                ledger.unsent.push_back(recovery);
            }
            if ledger.unsent.len() > OUTAGES_MAX {
                ledger.unsent.pop_front();
                tracing::warn!("the notify command is too slow: an outage was not notified");
            }
        }
        self.cx.changes.announce();
        let outages = Rc::clone(self);
        runtime::spawn(async move { outages.save().await });
    }

    fn record(&self, recovery: &Recovery, outage: &Outage) {
        tracing::warn!("{}", recovery.text);
        let mut totals = self.totals.get();
        let total = &mut totals[recovery.ending as usize];
        total.count += 1;
        total.length_ms = total.length_ms.saturating_add(recovery.length_ms);
        self.totals.set(totals);
        let mut changes = vec![
            ("service".to_owned(), recovery.ending.as_str().into()),
            ("outage".to_owned(), recovery.text.as_str().into()),
            ("outage_ms".to_owned(), recovery.length_ms.into()),
        ];
        changes.extend(
            outage
                .is_planned
                .map(|is| (PLANNED_KEY.to_owned(), is.into())),
        );
        if let Some(calls) = returned_calls(outage) {
            changes.push(("calls_returned".to_owned(), calls.count.into()));
            changes.push(("calls_stored".to_owned(), calls.total.into()));
        }
        let changes = changes.into_iter().collect();
        self.cx
            .history
            .keep(resource_event(&self.cx.config().resource, changes));
    }

    /// Returns the oldest outage that has yet to be notified, and marks it as notified.
    pub(in crate::control) async fn take_unsent(&self) -> Option<Recovery> {
        // The command could be killed with this process, so the next one sends the rest.
        if self.cx.is_stopping() {
            return None;
        }
        let recovery = self.ledger.borrow_mut().unsent.pop_front()?;
        let _ = tokio::time::timeout(SAVE_TIMEOUT, self.save()).await;
        Some(recovery)
    }

    async fn save(&self) {
        let file = self.file.lock().await;
        let (path, bytes) = (file.clone(), serde_json::to_vec(&*self.ledger.borrow()));
        let job = move || durable::write_under_lock(&path, &bytes?);
        if let Err(error) | Ok(Err(error)) = self.cx.worker.run(job).await {
            let file = file.display();
            tracing::warn!(
                "cannot write {file}: {error}; the next repld may repeat a notification"
            );
        }
    }
}

fn returned_calls(outage: &Outage) -> Option<CallShare> {
    match outage.calls? {
        ReturnedCalls::Counting => None,
        ReturnedCalls::Counted(share) => Some(share),
    }
}

fn describe(node: &str, outage: &Outage) -> Recovery {
    let (ending, what) = match &outage.remedy {
        Remedy::Continued => (
            Ending::Continued,
            format!("the service continued on {node}"),
        ),
        Remedy::MovedFrom(old) => (
            Ending::Moved,
            format!("the service moved from {old} to {node}"),
        ),
        Remedy::Restarted(units) => {
            let subject = match units.as_slice() {
                [] => "the service was".to_owned(),
                [unit] => format!("{unit} was"),
                units => format!("{} were", units.join(" and ")),
            };
            (Ending::Restarted, format!("{subject} restarted on {node}"))
        }
    };
    let (length_ms, cause) = (outage.length_ms, &outage.cause);
    let seconds = Duration::from_millis(length_ms).as_secs_f64();
    // The cause comes last, because a long line is cut.
    let calls = returned_calls(outage).map_or_else(String::new, |CallShare { count, total }| {
        let noun = if total == 1 { "call" } else { "calls" };
        format!(" ({count} of {total} {noun} returned)")
    });
    let text = bounded_line(&format!(
        "{what} after an outage of {seconds:.1} s{calls}: {cause}"
    ));
    Recovery {
        ending,
        length_ms,
        text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::Bench;

    fn bench() -> Bench {
        let bench = Bench::new(2);
        bench.configure(|config| *config = bench.site.with("[notify]\ncommand = '/n'\n"));
        std::fs::create_dir_all(bench.cx.node().run_dir).unwrap();
        bench
    }

    fn outage(length_ms: u64, remedy: Remedy) -> Outage {
        Outage {
            ended_ms: length_ms,
            length_ms,
            remedy,
            cause: "b\nfailed".into(),
            is_planned: None,
            calls: None,
        }
    }

    #[test]
    fn each_outage_is_recorded_and_notified_once_across_a_restart() {
        let bench = bench();
        let reported = [
            outage(100, Remedy::MovedFrom("b".into())),
            outage(200, Remedy::Restarted(vec!["db.service".into()])),
            outage(NOTICEABLE_MS - 1, Remedy::Continued),
            outage(NOTICEABLE_MS, Remedy::Continued),
        ];
        bench.run(async {
            for (known, counts, expected) in [
                (
                    3,
                    [1, 1, 1],
                    Some("the service moved from b to a after an outage of 0.1 s: b failed"),
                ),
                (
                    3,
                    [0, 0, 0],
                    Some("db.service was restarted on a after an outage of 0.2 s: b failed"),
                ),
                (
                    4,
                    [1, 0, 0],
                    Some("the service continued on a after an outage of 3.0 s: b failed"),
                ),
                (4, [0, 0, 0], None),
            ] {
                let outages = Rc::new(Outages::load(&bench.cx));
                for report in [&reported[..known], &[], &reported[..known]] {
                    outages.note(report);
                }
                assert_eq!(
                    outages.take_unsent().await.map(|r| r.text).as_deref(),
                    expected
                );
                assert_eq!(outages.totals().map(|total| total.count), counts);
                crate::control::testing::until(|| Rc::strong_count(&outages) == 1).await;
            }
            assert_eq!(bench.recorded().await, ["outage outage_ms service"; 4]);
        });
    }

    #[test]
    fn an_outage_waits_for_the_count_of_its_calls() {
        let bench = bench();
        let with = |calls| Outage {
            calls: Some(calls),
            is_planned: Some(true),
            ..outage(100, Remedy::MovedFrom("b".into()))
        };
        bench.run(async {
            let outages = Rc::new(Outages::load(&bench.cx));
            outages.note(&[with(ReturnedCalls::Counting)]);
            assert_eq!(outages.take_unsent().await, None);
            let share = CallShare { count: 2, total: 3 };
            outages.note(&[with(ReturnedCalls::Counted(share))]);
            let text = outages.take_unsent().await.unwrap().text;
            assert!(text.ends_with("0.1 s (2 of 3 calls returned): b failed"));
            let keys = "calls_returned calls_stored outage outage_ms outage_planned service";
            assert_eq!(bench.recorded().await, [keys]);
        });
    }

    #[test]
    fn a_flood_of_outages_is_bounded() {
        let bench = bench();
        let flood = Vec::from_iter((0..200).map(|n| outage(u64::MAX - n, Remedy::Continued)));
        bench.run(async {
            let outages = Rc::new(Outages::load(&bench.cx));
            flood.chunks(100).for_each(|report| outages.note(report));
            let ledger = outages.ledger.borrow();
            assert_eq!([ledger.known.len(), ledger.unsent.len()], [OUTAGES_MAX; 2]);
        });
    }
}
