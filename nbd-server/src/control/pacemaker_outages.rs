//! Measures the outages of a service that Pacemaker runs, on the host where they end.
//!
//! An outage begins with the last heartbeat of a lost Primary, with a demotion, or when Pacemaker's
//! view lacks a resource. It ends when a new view shows all resources on this host. Without an
//! outage, no timer runs here.

use std::rc::Rc;
use std::time::Duration;

use repl_cluster::admin::facts::pacemaker::{self, ANSWER_LIMIT, Kind, NoView, View};
use repl_cluster::host::clock::now_ms;
use repl_cluster::manager::admin::service::{Outage, Remedy};
use replicator::view::{ConnectionState, Role};

use crate::control::common::Context;

/// The limits of the pause between two views during an outage, which is a tenth of its length.
const PAUSE_MIN_MS: u64 = 1000;
const PAUSE_MAX_MS: u64 = 10_000;

#[derive(Debug, Default)]
struct Watch {
    /// The last known Primary.
    served: Option<String>,
    /// The outage that has not ended, with the time at which it began.
    open: Option<(u64, Outage)>,
}

fn is_stopped_on_purpose(view: &View) -> bool {
    let has = |kind| view.obstacles.iter().any(|found| found.kind == kind);
    has(Kind::Stopped) && !has(Kind::Failure)
}

fn is_interrupted(view: &View) -> bool {
    !view.missing.is_empty() && !is_stopped_on_purpose(view)
}

impl Watch {
    fn begin(&mut self, began_ms: u64, remedy: Remedy, cause: String) {
        let outage = Outage {
            remedy,
            cause,
            ..Outage::default()
        };
        self.open.get_or_insert((began_ms, outage));
    }

    /// Follows the Primary. `is_secondary` says whether a peer is connected in that role.
    fn follow(
        &mut self,
        now_ms: u64,
        heartbeat_ms: u64,
        me: &str,
        primary: Option<String>,
        is_secondary: impl Fn(&str) -> bool,
    ) {
        if let Some(old) = self
            .served
            .take()
            .filter(|old| Some(old) != primary.as_ref())
        {
            let (began_ms, cause) = match old == me || is_secondary(&old) {
                true => (now_ms, format!("{old} was demoted")),
                // The connection to a dead host lasts for seconds.
                false => (heartbeat_ms, format!("{old} stopped answering")),
            };
            let remedy = match old == me {
                true => Remedy::Restarted(Vec::new()),
                false => Remedy::MovedFrom(old),
            };
            self.begin(began_ms, remedy, cause);
        }
        // The host of that node records the outage.
        if primary.as_ref().is_some_and(|name| name != me) {
            self.open = None;
        }
        self.served = primary;
    }

    /// Takes a new view on the Primary, and returns the outage that it ends.
    fn judge(&mut self, now_ms: u64, me: &str, seen: Result<View, NoView>) -> Option<Outage> {
        match seen {
            // An election of Pacemaker's controller follows the loss of a host.
            Err(NoView::Late | NoView::Other(_)) => {}
            Err(NoView::Stopped | NoView::NoResource | NoView::NoReporter) => self.open = None,
            Ok(view) if is_interrupted(&view) => {
                let cause = format!("Pacemaker did not run {}", view.missing.join(", "));
                self.begin(now_ms, Remedy::Restarted(view.missing), cause);
            }
            Ok(view) if !view.missing.is_empty() => self.open = None,
            Ok(view) if view.promoted.as_deref() == Some(me) => {
                return self.open.take().map(|(began_ms, outage)| Outage {
                    ended_ms: now_ms,
                    length_ms: now_ms.saturating_sub(began_ms),
                    ..outage
                });
            }
            Ok(_) => {}
        }
        None
    }
}

/// Gives each outage to `note`. `latest` returns the view of the periodic observer, which may be
/// from before the outage.
pub(super) async fn run(cx: Rc<Context>, latest: impl Fn() -> Option<View>, note: impl Fn(Outage)) {
    let (mut changed, mut watch) = (cx.changes.subscribe(), Watch::default());
    while !cx.is_stopping() {
        changed.mark_unchanged();
        // `auto-failover` reports its own outages.
        if cx.config().failover.is_some() {
            watch = Watch::default();
        } else if let Some(outage) = look(&cx, &mut watch, &latest).await {
            note(outage);
        }
        match &watch.open {
            Some((began_ms, _)) if watch.served.is_some() => {
                let pause_ms =
                    (now_ms().saturating_sub(*began_ms) / 10).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
            _ => drop(changed.changed().await),
        }
    }
}

async fn look(
    cx: &Context,
    watch: &mut Watch,
    latest: impl Fn() -> Option<View>,
) -> Option<Outage> {
    let (view, node, now_ms) = (cx.snapshot().view, cx.node(), now_ms());
    let is_secondary = |name: &str| {
        let peer = view.peers.iter().find(|peer| cx.name_of(peer.node) == name);
        // A fence can come before the connection to a dead host has timed out.
        peer.is_some_and(|p| {
            p.connection == ConnectionState::Connected && p.role == Role::Secondary && !p.fenced
        })
    };
    let primary = view.primary.map(|primary| cx.name_of(primary));
    let heartbeat_ms = view.heartbeat_at.0 / 1_000_000;
    watch.follow(now_ms, heartbeat_ms, &node.name, primary, is_secondary);
    if watch.served.as_ref() != Some(&node.name) {
        watch
            .open
            .take_if(|_| latest().is_some_and(|view| is_stopped_on_purpose(&view)));
        return None;
    }
    if watch.open.is_none() && !latest().is_some_and(|view| is_interrupted(&view)) {
        return None;
    }
    let run_dir = node.run_dir.clone();
    let seen = cx
        .worker
        .run(move || pacemaker::ask(&run_dir, ANSWER_LIMIT));
    watch.judge(now_ms, &node.name, seen.await.unwrap_or(Err(NoView::Late)))
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::Advice;
    use repl_cluster::admin::facts::pacemaker::Obstacle;

    use super::*;

    /// Returns the outages that `b` records. Each step takes a second, and is a Primary or a view.
    /// In the step `silent`, `a` is still connected, but sends no heartbeat.
    fn outages(steps: &str) -> Vec<(u64, Remedy, String)> {
        let (mut watch, mut found) = (Watch::default(), Vec::new());
        let mut heartbeat_ms = 0;
        for (now_ms, step) in (0..).step_by(1000).zip(steps.split(' ')) {
            let mut view = View {
                promoted: Some("b".into()),
                missing: Vec::from_iter(["lacks", "ordered"].contains(&step).then(|| "sip".into())),
                ..View::default()
            };
            view.obstacles.extend((step == "ordered").then(|| Obstacle {
                host: None,
                kind: Kind::Stopped,
                text: String::new(),
                step: Advice::manual("b", "start it"),
            }));
            let seen = match step {
                "a" | "b" | "c" | "none" => {
                    if step == "a" || step == "c" {
                        heartbeat_ms = now_ms;
                    }
                    let primary = (step != "none").then(|| step.to_owned());
                    watch.follow(now_ms, heartbeat_ms, "b", primary, |peer| peer == "c");
                    continue;
                }
                "silent" => continue,
                "late" => Err(NoView::Late),
                "absent" => Err(NoView::NoReporter),
                "unpromoted" => Ok(View::default()),
                _ => Ok(view),
            };
            found.extend(watch.judge(now_ms, "b", seen));
        }
        Vec::from_iter(found.into_iter().map(|o| (o.length_ms, o.remedy, o.cause)))
    }

    #[test]
    fn an_outage_lasts_from_the_last_sign_of_the_primary_until_every_resource_runs() {
        let from = |name: &str| Remedy::MovedFrom(name.into());
        let sip = Remedy::Restarted(vec!["sip".into()]);
        for (steps, length_ms, remedy, cause) in [
            (
                "a none none b late unpromoted lacks runs runs",
                7000,
                from("a"),
                "a stopped answering",
            ),
            (
                "a a silent silent b runs",
                4000,
                from("a"),
                "a stopped answering",
            ),
            ("c b runs", 1000, from("c"), "c was demoted"),
            (
                "b none b runs",
                2000,
                Remedy::Restarted(vec![]),
                "b was demoted",
            ),
            (
                "b runs lacks lacks runs",
                2000,
                sip,
                "Pacemaker did not run sip",
            ),
        ] {
            assert_eq!(
                outages(steps),
                [(length_ms, remedy, cause.to_owned())],
                "{steps}"
            );
        }
    }

    #[test]
    fn a_first_start_an_order_and_a_promotion_without_pacemaker_are_no_outage() {
        for steps in [
            "none b runs",
            "b ordered runs",
            "b lacks ordered runs",
            "a none b absent runs",
        ] {
            assert_eq!(outages(steps), [], "{steps}");
        }
        // The first outage has ended on `c`.
        assert_eq!(outages("a none c none b runs")[0].0, 2000);
    }
}
