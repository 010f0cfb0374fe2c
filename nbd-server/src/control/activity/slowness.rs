//! Decides when a Primary reports a slow link or slow writes.

use std::collections::BTreeMap;
use std::time::Duration;

use repl_cluster::admin::activity::Counters;
use repl_cluster::admin::{PeerStatus, Problem, Role, Severity, Status, Suspended, load};
use repl_cluster::config::Config;

use super::episode::{Episode, Sample};

/// A link is congested if bytes stay in it for this long. TCP delays an acknowledgement for less.
pub(super) const LINK_DELAY: Duration = Duration::from_millis(250);
/// The congested seconds after which a link is reported.
const LINK_PATIENCE: u32 = 3;
/// A commit that takes this long is slow.
const COMMIT_DELAY: Duration = Duration::from_secs(1);
/// The seconds with slow commits after which the status has a notice.
const NOTICE_PATIENCE: u32 = 5;
/// The seconds after which the node is degraded. A healthy disk on a busy host can stall for less.
const DEGRADED_PATIENCE: u32 = 60;

#[derive(Debug, Default)]
pub(super) struct Slowness {
    links: BTreeMap<String, Link>,
    commits: Episode,
    /// The node that the last slow commit waited for.
    awaited: String,
}

#[derive(Debug, Default)]
struct Link {
    behind_bytes: u64,
    episode: Episode,
}

impl Slowness {
    /// Returns the peers that acknowledge little and late. Their links are worth a closer look.
    pub(super) fn suspects(&self, interval: &Counters, status: &Status) -> Vec<String> {
        let is_suspect = |peer: &&PeerStatus| {
            let sample = self.sample(interval, peer);
            peer.role != Role::Witness && sample.latency >= LINK_DELAY && !sample.is_bulk()
        };
        status
            .peers
            .iter()
            .filter(is_suspect)
            .map(|peer| peer.name.clone())
            .collect()
    }

    /// The peer's progress is the growth of the log, less the growth of its lag. The meter of sent
    /// bytes is too coarse: one send can take many seconds.
    fn sample(&self, interval: &Counters, peer: &PeerStatus) -> Sample {
        let lag = self
            .links
            .get(&peer.name)
            .map_or(0, |link| link.behind_bytes);
        let due_bytes = lag + interval.journal.bytes;
        Sample {
            time_ms: interval.time_ms,
            bytes: peer
                .behind_bytes
                .map_or(0, |behind| due_bytes.saturating_sub(behind)),
            latency: interval
                .peers
                .get(&peer.name)
                .copied()
                .unwrap_or_default()
                .latency(),
        }
    }

    /// Adds an interval, in which the links to `congested` held writes back. Returns the findings.
    pub(super) fn judge(
        &mut self,
        config: &Config,
        interval: &Counters,
        status: &Status,
        congested: &[String],
    ) -> Vec<Problem> {
        if status.role != Role::Primary {
            *self = Self::default();
            return Vec::new();
        }
        let mut findings = Vec::new();
        for peer in &status.peers {
            let sample = self.sample(interval, peer);
            let link = self.links.entry(peer.name.clone()).or_default();
            link.behind_bytes = peer.behind_bytes.unwrap_or(0);
            link.episode
                .add(sample, congested.contains(&peer.name), LINK_PATIENCE);
            if link.episode.is_reported {
                findings.push(load::slow_link(config, &status.node, &peer.name));
            }
        }
        findings.extend(self.judge_commits(config, interval, status));
        findings
    }

    fn judge_commits(
        &mut self,
        config: &Config,
        interval: &Counters,
        status: &Status,
    ) -> Option<Problem> {
        let (awaited, latency) = interval.awaited(config, status).unwrap_or_default();
        // Suspended I/O and a slow link have their own causes.
        let is_explained = status.suspended != Suspended::No
            || self
                .links
                .get(awaited)
                .is_some_and(|link| link.episode.is_reported);
        let waited = latency >= COMMIT_DELAY && !is_explained;
        if waited {
            awaited.clone_into(&mut self.awaited);
        }
        let (time_ms, bytes) = (interval.time_ms, interval.requests().writes.bytes);
        self.commits.add(
            Sample {
                time_ms,
                bytes,
                latency,
            },
            waited,
            NOTICE_PATIENCE,
        );
        let severity = match self.commits.slow_samples {
            ..NOTICE_PATIENCE => return None,
            NOTICE_PATIENCE..DEGRADED_PATIENCE => Severity::Notice,
            _ => Severity::Degraded,
        };
        Some(load::slow_writes(
            config,
            &status.node,
            &self.awaited,
            severity,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::Bench;
    use repl_cluster::admin::{Code, Membership};

    #[test]
    fn a_late_peer_degrades_the_primary_at_once_only_if_its_link_is_congested() {
        let mut subject = Bench::new(2).subject();
        subject.status.peers[0].membership = Some(Membership::Member);
        let mut interval = Counters {
            time_ms: 1000,
            ..Counters::default()
        };
        interval.peers.entry("b".into()).or_default().pending_nanos = 2_000_000_000;
        for (seconds, is_congested, expected) in [
            (4, false, None),
            (59, false, Some((Code::SlowWrites, Severity::Notice))),
            (60, false, Some((Code::SlowWrites, Severity::Degraded))),
            (2, true, None),
            (3, true, Some((Code::SlowLink, Severity::Degraded))),
            (60, true, Some((Code::SlowLink, Severity::Degraded))),
        ] {
            let (mut slowness, mut findings) = (Slowness::default(), Vec::new());
            for _ in 0..seconds {
                let mut congested = slowness.suspects(&interval, &subject.status);
                congested.retain(|_| is_congested);
                findings = slowness.judge(&subject.config, &interval, &subject.status, &congested);
            }
            assert!(findings.iter().all(|finding| finding.spares_service));
            let found = Vec::from_iter(findings.iter().map(|f| (f.code, f.severity)));
            assert_eq!(found, expected.as_slice(), "{seconds} s");
        }
    }
}
