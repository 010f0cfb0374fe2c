//! Selects the verdicts to notify: those that add to the last message about this node's health,
//! and their end.

use std::collections::BTreeSet;
use std::time::Duration;

use repl_cluster::admin::{Code, Health, Problem};

use super::{Decision, Message, Watcher};
use crate::control::common::news::Sample;

/// How long Pacemaker may be silent without an alert. A restart with its election takes less.
const PACEMAKER_RESTART: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Verdicts {
    watcher: Watcher,
    /// The causes in the last message about this node that still exist.
    covered: Vec<Problem>,
    /// Whether that message had the health `down`.
    is_node_down: bool,
}

impl Verdicts {
    /// Notes a message about this node.
    pub(super) fn cover(&mut self, health: Health, causes: Vec<Problem>) {
        (self.is_node_down, self.covered) = (health == Health::Down, causes);
    }

    /// Whether a change waits until it has lasted.
    pub(super) fn is_pending(&self) -> bool {
        self.watcher.since.is_some()
    }

    /// Returns the message that is due. `own` are the current causes of this node's health.
    pub(super) fn observe(
        &mut self,
        resource: &str,
        sample: &Sample,
        own: &[Problem],
        after: Duration,
    ) -> Option<Message> {
        self.covered
            .retain(|told| own.iter().any(|cause| key(cause) == key(told)));
        if sample.is_blind {
            self.watcher.since = None;
            return None;
        }
        let verdict = &sample.verdict;
        let is_new = |cause: &&Problem| !self.covered.iter().any(|told| covers(told, cause));
        let news: BTreeSet<_> = verdict.faults().filter(is_new).map(key).collect();
        let is_open = self
            .watcher
            .reported
            .is_some_and(|health| health != Health::Ok);
        let is_worse = verdict.health == Health::Down && !self.is_node_down;
        let health = if is_open || is_worse || !news.is_empty() {
            verdict.health
        } else {
            Health::Ok
        };
        let is_silence = |cause: &Problem| cause.is(Code::PacemakerUnknown);
        let may_restart =
            !is_worse && !news.is_empty() && verdict.faults().filter(is_new).all(is_silence);
        let after = if may_restart {
            after.max(PACEMAKER_RESTART)
        } else {
            after
        };
        // Only a later query can show that a state has lasted.
        let Decision::Deliver(before) = self.watcher.observe(health, news, sample.at, after) else {
            return None;
        };
        let codes = verdict
            .faults()
            .map(|cause| cause.code_name().to_owned())
            .collect();
        let reason = if health == Health::Ok {
            ""
        } else {
            &verdict.text
        };
        Some(Message::change(
            "verdict",
            resource,
            (before, health),
            reason,
            codes,
        ))
    }
}

fn key(cause: &Problem) -> String {
    // Many differences share these codes, and one must not hide the next.
    let detail = [
        Code::OtherSettings,
        Code::NotCarried,
        Code::MissingFile,
        Code::UnusedEdit,
        Code::NotOffered,
        Code::ServedCertificate,
    ]
    .into_iter()
    .any(|code| cause.is(code))
    .then_some(&cause.text);
    format!("{} {:?} {detail:?}", cause.code_name(), cause.node)
}

fn covers(told: &Problem, cause: &Problem) -> bool {
    // A single node sees a dead peer as a lost connection.
    let is_same =
        told.code == cause.code || told.is(Code::NotConnected) && cause.is(Code::NodeDown);
    is_same && told.node == cause.node
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::fixtures::scene::Scene;

    const AFTER: Duration = Duration::from_secs(10);

    /// Returns the message after two queries, of which the first is seen twice.
    fn lasting(verdicts: &mut Verdicts, scene: &Scene, own: &[Problem]) -> Option<String> {
        let mut sample = Sample {
            at: Instant::now(),
            verdict: scene.verdict(),
            is_blind: false,
        };
        for _ in 0..2 {
            assert!(verdicts.observe("pbx", &sample, own, AFTER).is_none());
        }
        sample.at += AFTER;
        verdicts
            .observe("pbx", &sample, own, AFTER)
            .map(|message| message.sentence)
    }

    #[test]
    fn a_fault_that_no_node_reports_is_notified_once_and_so_is_its_end() {
        let (mut verdicts, mut cut) = (Verdicts::default(), Scene::new("abx"));
        assert_eq!(lasting(&mut verdicts, &cut, &[]), None);
        cut.cut("b", "x");
        let told = lasting(&mut verdicts, &cut, &[]).unwrap();
        assert!(
            told.starts_with("pbx is degraded, was ok: ") && told.contains("b is cut off from x")
        );
        assert_eq!(lasting(&mut verdicts, &cut, &[]), None);
        assert_eq!(
            lasting(&mut verdicts, &Scene::new("abx"), &[]).unwrap(),
            "pbx is ok, was degraded"
        );
    }

    #[test]
    fn pacemaker_s_silence_is_notified_only_if_it_outlasts_a_restart() {
        let (mut verdicts, mut scene) = (Verdicts::default(), Scene::new("abc"));
        assert_eq!(lasting(&mut verdicts, &scene, &[]), None);
        let facts = scene.report("a").facts.get_or_insert_default();
        facts.set_pacemaker_view(Err(repl_cluster::admin::facts::pacemaker::NoView::Stopped));
        assert_eq!(lasting(&mut verdicts, &scene, &[]), None);
        let later = Sample {
            at: Instant::now() + PACEMAKER_RESTART,
            verdict: scene.verdict(),
            is_blind: false,
        };
        assert!(verdicts.observe("pbx", &later, &[], AFTER).is_some());
    }

    #[test]
    fn the_message_about_the_node_covers_one_dead_peer_but_not_the_next() {
        let (mut verdicts, mut scene) = (Verdicts::default(), Scene::new("abcde"));
        let config = scene.config.clone();
        scene.kill("e");
        scene.report("a").health = Health::Degraded;
        let own = scene.report("a").causes(&config);
        verdicts.cover(Health::Degraded, own.clone());
        assert_eq!(lasting(&mut verdicts, &scene, &own), None);
        scene.kill("d");
        let own = scene.report("a").causes(&config);
        assert!(
            lasting(&mut verdicts, &scene, &own)
                .unwrap()
                .contains("d and e are down")
        );
    }
}
