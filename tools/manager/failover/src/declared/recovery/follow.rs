//! Follows the calls of each start of FreeSWITCH, and adds their number to the outage.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use repl_base::system::mutex::lock;
use repl_base::system::{paths, step};
use repl_cluster::host::bounded;
use repl_cluster::manager::admin::service::{CallShare, Outage, Remedy, ReturnedCalls};
use repl_service::protocols::freeswitch::console::Console;
use repl_service::protocols::freeswitch::returns::{Action, Attempt, RESULT_WAIT};
use repl_service::{Clock, say};
use serde::{Deserialize, Serialize};
use supervisor::Moment;

const PERIOD: Duration = Duration::from_millis(500);
/// As many as a report has outages.
const RESULTS_MAX: usize = 8;

/// The file in which the hooks list the calls of the latest start.
#[derive(Serialize, Deserialize)]
pub(super) struct Start {
    /// This time identifies the start.
    pub(super) loaded_at: Moment,
    pub(super) invited_at: Option<Moment>,
    pub(super) calls: Vec<Attempt>,
}

impl Start {
    fn path(run_dir: &Path) -> PathBuf {
        run_dir.join("recovered-calls.json")
    }

    pub(super) fn load(run_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&bounded::read(Self::path(run_dir)).ok()?).ok()
    }

    pub(super) fn save(&self, run_dir: &Path) -> Result<(), String> {
        let write = || paths::replace(&Self::path(run_dir), serde_json::to_vec(self)?);
        write().map_err(|error| format!("the recovered calls will not be counted: {error}"))
    }

    pub(super) fn remove(run_dir: &Path) {
        let _ = std::fs::remove_file(Self::path(run_dir));
    }

    fn result(&self) -> Option<CallShare> {
        self.calls
            .iter()
            .try_fold(CallShare::default(), |sum, call| {
                Some(CallShare {
                    count: sum.count + u32::from(call.has_returned?),
                    total: sum.total + 1,
                })
            })
    }
}

/// The results of the latest starts, by their `loaded_at`.
#[derive(Clone, Default)]
pub(crate) struct Results(Arc<Mutex<std::collections::BTreeMap<Moment, ReturnedCalls>>>);

impl Results {
    fn set(&self, loaded_at: Moment, result: ReturnedCalls) {
        let mut results = lock(&self.0);
        results.insert(loaded_at, result);
        if results.len() > RESULTS_MAX {
            results.pop_first();
        }
    }

    /// Gives each outage the result of the last start during it.
    pub(crate) fn add_to(&self, outages: &mut [Outage], now: Moment) {
        let results = lock(&self.0);
        for outage in outages
            .iter_mut()
            .filter(|outage| outage.remedy != Remedy::Continued)
        {
            let ended = Moment(Duration::from_millis(outage.ended_ms));
            let began = ended.before(Duration::from_millis(outage.length_ms));
            // A server that hangs or dies must not hold the alert back.
            let may_wait = now.since(ended) < RESULT_WAIT + 2 * PERIOD;
            let result = results
                .range(began..=ended)
                .next_back()
                .map(|(_, result)| *result);
            outage.calls = result.filter(|result| may_wait || *result != ReturnedCalls::Counting);
        }
    }
}

/// Follows the latest start on a thread, until this value is dropped.
#[derive(Default)]
pub(crate) struct Follower(Option<(Moment, Sender<()>)>);

impl Follower {
    /// Looks for a new start. Call this before a check can end the outage.
    pub(crate) fn poll(&mut self, run_dir: &Path, results: &Results) {
        let known = self.0.as_ref().map(|(loaded_at, _)| *loaded_at);
        let Some(start) = Start::load(run_dir).filter(|start| Some(start.loaded_at) != known)
        else {
            return;
        };
        results.set(start.loaded_at, ReturnedCalls::Counting);
        let ((running, ended), loaded_at) = (channel(), start.loaded_at);
        let (run_dir, results) = (run_dir.to_owned(), results.clone());
        let thread = step::spawn("returns", move || follow(start, &run_dir, &results, &ended));
        self.0 = thread.ok().map(|_| (loaded_at, running));
    }
}

fn follow(mut start: Start, run_dir: &Path, results: &Results, ended: &Receiver<()>) {
    let (mut console, loaded_at, mut is_counted) = (Console::default(), start.loaded_at, false);
    // A later server lacks the legs until its own recovery, which must not count as their failure.
    while let Some(current) = Start::load(run_dir).filter(|now| now.loaded_at == loaded_at) {
        if let Some(invited_at) = current.invited_at {
            let mut open = start.calls.iter_mut().filter(|call| !call.is_over);
            // The watch of the store reports a console that does not answer.
            let _ = open.try_for_each(|call| look(call, &mut console, invited_at));
        }
        if let Some(share) = start.result().filter(|_| !is_counted) {
            let total = repl_base::ui::output::calls(share.total);
            say(&format!("{} of {total} returned", share.count));
            results.set(loaded_at, ReturnedCalls::Counted(share));
            is_counted = true;
        }
        if start.calls.iter().all(|call| call.is_over) {
            return Start::remove(run_dir);
        }
        if ended.recv_timeout(PERIOD) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

fn look(call: &mut Attempt, console: &mut Console, invited_at: Moment) -> Result<(), String> {
    let dumps = call
        .ids()
        .map(|id| console.dump(id))
        .collect::<Result<Vec<_>, _>>()?;
    // After a failed command, the next look decides again.
    let mut next = call.clone();
    for action in next.follow(&dumps, Moment::now().since(invited_at)) {
        match action {
            Action::Command(command) => drop(console.ask(&command)?),
            Action::Send(bye) => drop(step::spawn("bye", move || bye.send())?),
        }
    }
    *call = next;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_gets_the_result_of_its_own_start_and_waits_for_a_bounded_time() {
        let (results, at) = (Results::default(), |s| Moment(Duration::from_secs(s)));
        let seen = |now_s| {
            let mut outages = [10_000, 20_000, 30_000].map(|ended_ms| Outage {
                ended_ms,
                length_ms: 5000,
                remedy: Remedy::MovedFrom("a".into()),
                ..Outage::default()
            });
            results.add_to(&mut outages, at(now_s));
            outages.map(|outage| outage.calls)
        };
        results.set(at(18), ReturnedCalls::Counting);
        assert_eq!(seen(30), [None, Some(ReturnedCalls::Counting), None]);
        assert_eq!(seen(60), [None; 3]);
        let counted = ReturnedCalls::Counted(CallShare { count: 1, total: 2 });
        results.set(at(18), counted);
        assert_eq!(seen(60), [None, Some(counted), None]);
    }
}
