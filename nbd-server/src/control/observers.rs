//! Runs the observers of this host, and keeps their latest results.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use repl_cluster::admin::facts::{Facts, Seen};
use repl_cluster::config::NodeRole;
use repl_cluster::host::threads::lock;
use repl_cluster::host::ticks::tick;
use repl_cluster::manager::admin::service::ServiceReport;
use repl_cluster::node::observers::{self, NOT_YET, Observer};

use crate::control::common::Context;
use crate::control::runtime;

#[derive(Debug)]
pub(super) struct Observers {
    cx: Rc<Context>,
    /// The latest result for each topic, and when that run began.
    results: RefCell<BTreeMap<&'static str, (Instant, Seen)>>,
}

impl Observers {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self {
            cx: Rc::clone(cx),
            results: RefCell::default(),
        }
    }

    pub(super) fn start(self: &Rc<Self>) {
        if self.cx.node().role == NodeRole::Data {
            observers::all()
                .into_iter()
                .for_each(|observer| self.add(observer));
        }
    }

    /// Each observer has its own task, so one that hangs makes only its own fact old.
    fn add(
        self: &Rc<Self>,
        Observer {
            topic,
            period,
            look,
        }: Observer,
    ) {
        self.results
            .borrow_mut()
            .insert(topic, (Instant::now(), Err(NOT_YET.to_owned())));
        let (this, look) = (Rc::clone(self), Arc::new(Mutex::new(look)));
        let mut turn = self.cx.looks.join();
        runtime::spawn(async move {
            while !this.cx.is_stopping() {
                let (began, config, me) = (Instant::now(), this.cx.config(), this.cx.me);
                let look = Arc::clone(&look);
                let job = move || lock(&look)(&config, &config.nodes[me]);
                let seen = this.cx.worker.run_or_say(job).await;
                let before = this
                    .results
                    .borrow_mut()
                    .insert(topic, (began, seen.clone()));
                if before.is_none_or(|(_, before)| before != seen) {
                    this.cx.changes.announce();
                }
                turn.pause(tick(period)).await;
            }
        });
    }

    /// Returns this host's facts. `report` is that of the running `auto-failover`.
    pub(super) fn facts(&self, report: Option<&ServiceReport>) -> Facts {
        let mut facts = observers::in_memory(&self.cx.config(), report);
        for (topic, (began, seen)) in &*self.results.borrow() {
            facts.insert(topic, began.elapsed(), seen.clone());
        }
        facts
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use repl_cluster::admin::facts::encode;
    use repl_cluster::admin::facts::topics::{NOT_ENABLED, SHARES};

    #[test]
    fn an_observer_that_hangs_leaves_its_fact_unknown_and_the_others_current() {
        let bench = crate::control::testing::Bench::new(2);
        let observers = Rc::new(Observers::new(&bench.cx));
        let ((_release, hang), mut runs) = (std::sync::mpsc::channel(), Vec::new());
        let period = Duration::from_secs(3600);
        bench.run(async {
            observers.add(Observer {
                topic: SHARES.name,
                period,
                look: Box::new(move |_, _| hang.recv().map_err(|e| e.to_string())),
            });
            let look = Box::new(move |_: &_, _: &_| {
                runs.push("run");
                encode(Ok(&runs))
            });
            observers.add(Observer {
                topic: NOT_ENABLED.name,
                period,
                look,
            });
            let count = || {
                observers
                    .facts(None)
                    .get(&NOT_ENABLED)
                    .map_or(0, |runs| runs.len())
            };
            for _ in (0..60).take_while(|_| count() < 2) {
                bench.cx.looks.renew().await;
            }
            assert!(count() >= 2);
            assert_eq!(observers.facts(None).get(&SHARES), Err(NOT_YET.to_owned()));
        });
    }
}
