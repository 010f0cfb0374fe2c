//! Runs the `[notify]` command when this node's health or the cluster's verdict changes, and after
//! an outage of the service.
//!
//! A change is reported once it has lasted for the configured time. Changes that occur while the
//! command runs are queued. If the queue is full the oldest is dropped, because the newest has the
//! current state. A message for which the command has failed is sent again, until a newer one replaces it.

mod message;
mod verdicts;

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use repl_cluster::admin::{Health, Status, faults};
use tokio::sync::Notify as Wakener;

use crate::control::common::news::{Recovery, Sample};
use crate::control::common::{Context, programs};
use crate::control::runtime;
use message::{Message, codes};
use verdicts::Verdicts;

/// How often to poll for changes that send no notification.
const TICK: Duration = Duration::from_secs(1);
/// How often to poll while the cluster is `ok`.
const QUIET_TICK: Duration = Duration::from_secs(5);
/// The most changes of one kind that wait for the command.
const WAITING_MAX: usize = 4;
/// The pause before a message is sent again. It doubles with each failure.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// The most messages that wait for another attempt.
const UNSENT_MAX: usize = 32;

/// The messages for which the command has failed, the oldest first.
#[derive(Default)]
struct Unsent {
    messages: VecDeque<Message>,
    /// The time of the last failure, and the pause that follows it. A success ends that pause.
    pause: Option<(Instant, Duration)>,
}

impl Unsent {
    /// Returns the time until the next attempt, if a message waits.
    fn wait(&self, now: Instant) -> Option<Duration> {
        let due = self.pause.map_or(now, |(at, pause)| at + pause);
        (!self.messages.is_empty()).then(|| due.saturating_duration_since(now))
    }

    fn take_due(&mut self, now: Instant) -> Option<Message> {
        self.wait(now).filter(Duration::is_zero)?;
        self.messages.pop_front()
    }

    /// Notes an attempt. An older state must never follow a newer one, but each outage stands alone.
    fn note(&mut self, message: Message, is_sent: bool, now: Instant) {
        self.messages
            .retain(|older| older.event != message.event || message.is_outage());
        let longer = self.pause.map(|(_, pause)| RETRY_MAX.min(2 * pause));
        self.pause = (!is_sent).then_some((now, longer.unwrap_or(RETRY_MIN)));
        self.messages.extend((!is_sent).then_some(message));
        if self.messages.len() > UNSENT_MAX {
            self.messages.pop_front();
        }
    }
}

/// Filters out changes of health that do not last.
#[derive(Debug, Default)]
struct Watcher {
    /// The last reported health; `None` until the node has been healthy or a report was made.
    reported: Option<Health>,
    /// The codes of the findings that were reported with `reported` and still exist.
    reported_codes: BTreeSet<String>,
    /// Since when the state differs from the reported one.
    since: Option<Instant>,
}

/// The decision about the current state.
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// There is nothing to report.
    Unchanged,
    /// The change must last this much longer before it is reported.
    Wait(Duration),
    /// Report the change. The value is the previously reported health.
    Deliver(Option<Health>),
}

impl Watcher {
    /// A new finding is a change even if the health stays: one fault must not hide the next.
    fn observe(
        &mut self,
        health: Health,
        codes: BTreeSet<String>,
        now: Instant,
        after: Duration,
    ) -> Decision {
        self.reported_codes.retain(|code| codes.contains(code));
        if health == self.reported.unwrap_or(Health::Ok) && codes == self.reported_codes {
            self.reported = Some(health);
            self.since = None;
            return Decision::Unchanged;
        }
        let lasted = now.saturating_duration_since(*self.since.get_or_insert(now));
        match after.checked_sub(lasted) {
            Some(left) if !left.is_zero() => Decision::Wait(left),
            _ => {
                self.since = None;
                self.reported_codes = codes;
                Decision::Deliver(self.reported.replace(health))
            }
        }
    }
}

/// The changes that wait for the command.
#[derive(Default)]
struct Queue {
    waiting: RefCell<VecDeque<Message>>,
    more: Wakener,
}

impl Queue {
    fn push(&self, change: Message) {
        let mut waiting = self.waiting.borrow_mut();
        let same = (0..waiting.len()).filter(|&index| waiting[index].event == change.event);
        if let Some(oldest) = same.rev().nth(WAITING_MAX - 1) {
            waiting.remove(oldest);
            tracing::warn!("the notify command is too slow: a notification was dropped");
        }
        waiting.push_back(change);
        self.more.notify_one();
    }
}

/// Watches the node and the cluster until the daemon stops. `outage` returns each outage once.
pub(super) async fn run(
    cx: Rc<Context>,
    report: impl Fn() -> Status,
    sample: impl Fn() -> Option<Sample>,
    outage: impl AsyncFn() -> Option<Recovery> + 'static,
) {
    let mut changed = cx.changes.subscribe();
    let (mut watcher, mut verdicts) = (Watcher::default(), Verdicts::default());
    let queue = Rc::new(Queue::default());
    runtime::spawn(deliver(Rc::clone(&cx), Rc::clone(&queue), outage));
    loop {
        changed.mark_unchanged();
        let config = cx.config();
        let Some(notify) = &config.notify else {
            // If a reload adds a command, it is notified as after a start.
            (watcher, verdicts) = Default::default();
            cx.findings.set("notify", Vec::new());
            let _ = changed.changed().await;
            continue;
        };
        // A requested stop needs no alert.
        if cx.is_stopping() {
            return;
        }
        let status = report();
        let causes = status.causes(&config);
        let pause =
            match watcher.observe(status.health, codes(&status), Instant::now(), notify.after) {
                Decision::Unchanged
                    if status.health == Health::Ok
                        && sample().is_some_and(|s| s.verdict.health == Health::Ok)
                        && !verdicts.is_pending() =>
                {
                    QUIET_TICK
                }
                Decision::Unchanged => TICK,
                Decision::Wait(left) => left.min(TICK),
                Decision::Deliver(before) => {
                    verdicts.cover(status.health, causes.clone());
                    queue.push(Message::of_node(before, &status));
                    TICK
                }
            };
        if let Some(message) = sample()
            .and_then(|sample| verdicts.observe(&config.resource, &sample, &causes, notify.after))
        {
            queue.push(message);
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Runs the command for each outage and each queued change, one at a time.
async fn deliver(cx: Rc<Context>, queue: Rc<Queue>, outage: impl AsyncFn() -> Option<Recovery>) {
    let mut changed = cx.changes.subscribe();
    let (mut health, mut unsent) = (Health::Ok, Unsent::default());
    loop {
        changed.mark_unchanged();
        let config = cx.config();
        let (resource, node) = (&config.resource, &config.nodes[cx.me].name);
        let next = outage()
            .await
            .map(|recovery| Message::of_outage(resource, health, recovery));
        let next = next.or_else(|| queue.waiting.borrow_mut().pop_front());
        health = next.as_ref().map_or(health, Message::health);
        let Some(message) = next.or_else(|| unsent.take_due(Instant::now())) else {
            let wait = unsent.wait(Instant::now());
            tokio::select! {
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                _ = changed.changed() => {}
                () = queue.more.notified() => {}
            }
            continue;
        };
        let Some(notify) = &config.notify else {
            continue;
        };
        let mut command = programs::command(&notify.command);
        command
            .env("REPLICATOR_CONFIG", &config.file)
            .env("REPLICATOR_RESOURCE", resource)
            .env("REPLICATOR_NODE", node)
            .envs(message.environment())
            .arg(message.argument());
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
        unsent.note(message, failure.is_none(), Instant::now());
        let finding =
            failure.map(|why| faults::notify_failed(resource, node, &notify.command, &why));
        cx.findings.set("notify", Vec::from_iter(finding));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_message_is_repeated_with_growing_pauses_until_a_newer_one_replaces_it() {
        let message = |event, health| Message::change(event, "r", (None, health), "", [].into());
        let (mut unsent, mut now) = (Unsent::default(), Instant::now());
        unsent.note(message("verdict", Health::Down), false, now);
        for seconds in [10, 20, 40, 80, 160, 300, 300] {
            assert_eq!(unsent.wait(now), Some(Duration::from_secs(seconds)));
            assert!(unsent.take_due(now).is_none());
            now += Duration::from_secs(seconds);
            let again = unsent.take_due(now).unwrap();
            unsent.note(again, false, now);
        }
        for event in ["failover", "failover"] {
            unsent.note(message(event, Health::Ok), false, now);
        }
        unsent.note(message("verdict", Health::Ok), true, now);
        let left = std::iter::from_fn(|| unsent.take_due(now)).map(|message| message.event);
        assert_eq!(Vec::from_iter(left), ["failover", "failover"]);
    }

    #[test]
    fn a_change_is_reported_once_it_has_lasted() {
        let (start, after) = (Instant::now(), Duration::from_secs(10));
        let mut watcher = Watcher::default();
        let mut at = |second, health| {
            watcher.observe(
                health,
                [].into(),
                start + Duration::from_secs(second),
                after,
            )
        };
        let wait = |seconds| Decision::Wait(Duration::from_secs(seconds));
        // The node starts and soon becomes healthy.
        assert_eq!(at(0, Health::Down), wait(10));
        assert_eq!(at(5, Health::Ok), Decision::Unchanged);
        // A short degradation is not reported.
        assert_eq!(at(20, Health::Degraded), wait(10));
        assert_eq!(at(29, Health::Ok), Decision::Unchanged);
        // The delay counts from the first deviation, and the latest health is reported.
        assert_eq!(at(30, Health::Degraded), wait(10));
        assert_eq!(at(38, Health::Down), wait(2));
        assert_eq!(at(40, Health::Down), Decision::Deliver(Some(Health::Ok)));
        assert_eq!(at(99, Health::Down), Decision::Unchanged);
        assert_eq!(at(100, Health::Ok), wait(10));
        assert_eq!(at(110, Health::Ok), Decision::Deliver(Some(Health::Down)));
    }

    #[test]
    fn a_new_finding_is_reported_while_the_node_is_already_degraded() {
        let (now, mut watcher) = (Instant::now(), Watcher::default());
        let mut observe = |codes: &[&str]| {
            let codes = codes.iter().map(|code| (*code).to_owned()).collect();
            watcher.observe(Health::Degraded, codes, now, Duration::ZERO)
        };
        assert_eq!(observe(&[]), Decision::Deliver(None));
        assert_eq!(observe(&["x"]), Decision::Deliver(Some(Health::Degraded)));
        assert_eq!(observe(&["x"]), Decision::Unchanged);
        assert_eq!(observe(&[]), Decision::Unchanged);
        assert_eq!(observe(&["x"]), Decision::Deliver(Some(Health::Degraded)));
    }

    #[test]
    fn a_node_that_starts_unhealthy_is_reported() {
        let (now, mut watcher) = (Instant::now(), Watcher::default());
        let reported = watcher.observe(Health::Degraded, [].into(), now, Duration::ZERO);
        assert_eq!(reported, Decision::Deliver(None));
        let reported = watcher.observe(Health::Ok, [].into(), now, Duration::ZERO);
        assert_eq!(reported, Decision::Deliver(Some(Health::Degraded)));
    }

    #[test]
    fn a_full_queue_drops_its_oldest_change_of_the_same_kind() {
        let queue = Queue::default();
        let events = ["verdict"].into_iter().chain(["health"; WAITING_MAX + 1]);
        for (number, event) in events.enumerate() {
            queue.push(Message::change(
                event,
                &number.to_string(),
                (None, Health::Ok),
                "",
                [].into(),
            ));
        }
        let waiting = queue.waiting.borrow();
        assert_eq!(
            String::from_iter(waiting.iter().map(|m| &m.sentence[..1])),
            "02345"
        );
    }

    #[test]
    fn the_finding_of_a_failed_command_ends_when_the_config_has_none() {
        let bench = crate::control::testing::Bench::new(1);
        let finding = faults::notify_failed("pbx", "a", "/n".as_ref(), "it failed");
        bench.cx.findings.set("notify", vec![finding]);
        bench.run(async {
            runtime::spawn(run(
                Rc::clone(&bench.cx),
                crate::fixtures::example,
                || None,
                async || None,
            ));
            crate::control::testing::until(|| bench.codes().is_empty()).await;
        });
    }

    #[test]
    fn the_command_gets_the_codes_that_lower_the_health_and_only_a_former_health_that_differs() {
        use repl_cluster::admin::{Code, Problem, Severity};
        let findings = [
            (Code::NotifyFailed, Severity::Notice),
            (Code::DiskHangs, Severity::Down),
            (Code::DiskFull, Severity::Degraded),
        ];
        let findings = findings.map(|(code, severity)| Problem::new(code, severity, "x"));
        let status = Status::merge(crate::fixtures::example(), findings.into());
        let message = Message::of_node(Some(Health::Down), &status);
        assert_eq!(message.sentence, "pbx on pbx-a is down: x; x");
        assert!(
            message
                .environment()
                .contains(&("REPLICATOR_FINDINGS", "disk-full disk-hangs".into()))
        );
    }
}
