//! Tells people that this node is no longer as it was, by the command under `[notify]`.
//!
//! A change is told once it has lasted for as long as the config says. What comes while the command runs waits for it; of more than a
//! few the oldest are left out, since the newest says how things are.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify as Wakener;

use super::{Shared, programs, runtime};
use crate::admin::{Health, Report, faults};

/// Things that nobody is told of are looked at this often.
const TICK: Duration = Duration::from_secs(1);
/// The most changes that wait for the command.
const WAITING_MAX: usize = 4;

/// A change that is to be told.
#[derive(Debug)]
struct Change {
    /// `None` of a node that was not well when its `repld` started.
    before: Option<Health>,
    status: Report,
}

/// Which changes last.
#[derive(Debug, Default)]
struct Watcher {
    /// What people know; `None` until this node has been well, or they were told.
    told: Option<Health>,
    /// The codes of the findings that were reported with `told` and still exist.
    told_codes: BTreeSet<String>,
    /// Since when it is otherwise.
    since: Option<Instant>,
}

/// What becomes of a look.
#[derive(Debug, PartialEq, Eq)]
enum Look {
    /// There is nothing to tell.
    Known,
    /// Not yet: it has to last for so long.
    Wait(Duration),
    /// It is to be told, with what people knew.
    Tell(Option<Health>),
}

impl Watcher {
    /// A new finding is a change even if the health stays: one fault must not hide the next.
    fn look(
        &mut self,
        health: Health,
        codes: BTreeSet<String>,
        now: Instant,
        after: Duration,
    ) -> Look {
        self.told_codes.retain(|code| codes.contains(code));
        if health == self.told.unwrap_or(Health::Ok) && codes == self.told_codes {
            self.told = Some(health);
            self.since = None;
            return Look::Known;
        }
        let lasted = now.saturating_duration_since(*self.since.get_or_insert(now));
        match after.checked_sub(lasted) {
            Some(left) if !left.is_zero() => Look::Wait(left),
            _ => {
                self.since = None;
                self.told_codes = codes;
                Look::Tell(self.told.replace(health))
            }
        }
    }
}

/// What waits for the command.
#[derive(Default)]
struct Queue {
    waiting: RefCell<VecDeque<Change>>,
    more: Wakener,
}

impl Queue {
    fn push(&self, change: Change) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.len() >= WAITING_MAX {
            waiting.pop_front();
            tracing::warn!("the notify command is too slow: a notification was dropped");
        }
        waiting.push_back(change);
        self.more.notify_one();
    }
}

/// Looks at this node's health for as long as it runs.
pub(super) async fn run(shared: Rc<Shared>) {
    let mut changed = shared.changed.subscribe();
    let mut watcher = Watcher::default();
    let queue = Rc::new(Queue::default());
    runtime::spawn(tell(Rc::clone(&shared), Rc::clone(&queue)));
    loop {
        changed.mark_unchanged();
        let config = shared.config();
        let Some(notify) = &config.notify else {
            // When there is one it is told how things are, as at a start.
            watcher = Watcher::default();
            shared.set_findings("notify", Vec::new());
            let _ = changed.changed().await;
            continue;
        };
        // That it ends because somebody said so is no news.
        if shared.stopping.get() {
            return;
        }
        let status = shared.report();
        let pause = match watcher.look(status.health, codes(&status), Instant::now(), notify.after)
        {
            Look::Known => TICK,
            Look::Wait(left) => left.min(TICK),
            Look::Tell(before) => {
                queue.push(Change { before, status });
                TICK
            }
        };
        tokio::select! {
            _ = changed.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// The codes of the findings that lower the health.
fn codes(report: &Report) -> BTreeSet<String> {
    let faults = report
        .findings
        .iter()
        .filter(|f| f.severity.health() != Health::Ok);
    faults.map(|finding| finding.code.clone()).collect()
}

/// Runs the command for one change after the other.
async fn tell(shared: Rc<Shared>, queue: Rc<Queue>) {
    loop {
        let next = queue.waiting.borrow_mut().pop_front();
        let Some(change) = next else {
            queue.more.notified().await;
            continue;
        };
        let config = shared.config();
        let Some(notify) = &config.notify else {
            continue;
        };
        let mut command = programs::command(&notify.command);
        command.env("REPLICATOR_CONFIG", &config.file);
        for (name, value) in environment(&change) {
            command.env(name, value);
        }
        command.arg(sentence(&change));
        let program = notify.command.display();
        let result = programs::run_to_end("notify", command, notify.timeout).await;
        match &result {
            Ok(status) if status.success() => tracing::debug!("{program} was notified of a change"),
            Ok(status) => tracing::warn!("the notify command {program} failed: {status}"),
            Err(why) => tracing::warn!("{program} could not be told of a change: {why}"),
        }
        let failure = match result {
            Ok(status) => (!status.success()).then(|| status.to_string()),
            Err(why) => Some(why.to_string()),
        };
        let (resource, node) = (&config.resource, &change.status.node);
        let finding =
            failure.map(|why| faults::notify_failed(resource, node, &notify.command, &why));
        shared.set_findings("notify", Vec::from_iter(finding));
    }
}

/// What the command finds in its environment, besides the config file.
fn environment(change: &Change) -> [(&'static str, String); 6] {
    let status = &change.status;
    let before = change.before.map_or("", Health::as_str);
    [
        ("REPLICATOR_RESOURCE", status.resource.clone()),
        ("REPLICATOR_NODE", status.node.clone()),
        ("REPLICATOR_OLD_HEALTH", before.to_owned()),
        ("REPLICATOR_HEALTH", status.health.to_string()),
        ("REPLICATOR_REASON", one_line(&status.health_reason)),
        (
            "REPLICATOR_FINDINGS",
            Vec::from_iter(codes(status)).join(" "),
        ),
    ]
}

/// The same in one line, for who has only room for that.
fn sentence(change: &Change) -> String {
    let status = &change.status;
    let mut text = format!(
        "{} on {} is {}",
        status.resource, status.node, status.health
    );
    if let Some(before) = change.before.filter(|before| *before != status.health) {
        text += &format!(", was {before}");
    }
    if !status.health_reason.is_empty() {
        text += &format!(": {}", status.health_reason);
    }
    one_line(&text)
}

/// Paths may be in it, and no program can be given a NUL.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_told_once_when_it_has_lasted() {
        let (start, after) = (Instant::now(), Duration::from_secs(10));
        let mut watcher = Watcher::default();
        let mut at = |second, health| {
            watcher.look(
                health,
                [].into(),
                start + Duration::from_secs(second),
                after,
            )
        };
        let wait = |seconds| Look::Wait(Duration::from_secs(seconds));
        // It starts, and is soon well.
        assert_eq!(at(0, Health::Down), wait(10));
        assert_eq!(at(5, Health::Ok), Look::Known);
        // A flicker.
        assert_eq!(at(20, Health::Degraded), wait(10));
        assert_eq!(at(29, Health::Ok), Look::Known);
        // What it comes to is told, from when it was no longer as people know it.
        assert_eq!(at(30, Health::Degraded), wait(10));
        assert_eq!(at(38, Health::Down), wait(2));
        assert_eq!(at(40, Health::Down), Look::Tell(Some(Health::Ok)));
        assert_eq!(at(99, Health::Down), Look::Known);
        assert_eq!(at(100, Health::Ok), wait(10));
        assert_eq!(at(110, Health::Ok), Look::Tell(Some(Health::Down)));
    }

    #[test]
    fn a_new_finding_is_reported_while_the_node_is_already_degraded() {
        let (now, mut watcher) = (Instant::now(), Watcher::default());
        let mut look = |codes: &[&str]| {
            let codes = codes.iter().map(|code| (*code).to_owned()).collect();
            watcher.look(Health::Degraded, codes, now, Duration::ZERO)
        };
        assert_eq!(look(&[]), Look::Tell(None));
        assert_eq!(look(&["x"]), Look::Tell(Some(Health::Degraded)));
        assert_eq!(look(&["x"]), Look::Known);
        assert_eq!(look(&[]), Look::Known);
        assert_eq!(look(&["x"]), Look::Tell(Some(Health::Degraded)));
    }

    #[test]
    fn a_node_that_starts_unwell_is_told_of() {
        let (now, mut watcher) = (Instant::now(), Watcher::default());
        let told = watcher.look(Health::Degraded, [].into(), now, Duration::ZERO);
        assert_eq!(told, Look::Tell(None));
        let told = watcher.look(Health::Ok, [].into(), now, Duration::ZERO);
        assert_eq!(told, Look::Tell(Some(Health::Degraded)));
    }
}
