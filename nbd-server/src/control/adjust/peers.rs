//! The part of a reload that keeps the node connected to its peers.
//!
//! A connection outlives the address and often the credentials with which it was opened, so it would
//! hide a mistake until the next fault. The reload therefore opens a new connection as a test.

use std::time::Duration;

use repl_cluster::admin::adjusted::{Line, Meaning};
use repl_cluster::admin::remote::{Obstacle, try_connection};
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::Config;
use repl_cluster::host::threads::spawn_awaited;
use repl_cluster::tls::identity::Identity;
use replicator::types::NodeId;
use replicator::view::Membership;

use super::Reload;
use crate::control::common::next_start::refused;

/// How long the tests of all peers may take. Clients wait 10 s for a dry run.
const TEST_TIMEOUT: Duration = Duration::from_secs(7);

/// The secret and the certificates after a reload.
#[derive(Clone, Copy)]
pub(super) enum Keys<'a> {
    Same,
    /// `None` if the node stops encrypting.
    New(Option<&'a Identity>),
}

/// A connected peer that the node would lose, at once or with the present connection.
struct Loss {
    peer: usize,
    why: String,
    remedy: String,
    /// Whether the edit can be one step of a change on all hosts. It then passes if the writes do not
    /// depend on this peer.
    may_be_meant: bool,
}

impl Reload<'_> {
    /// Refuses a config that cuts this node off. Returns the steps that the peers still need.
    pub(super) async fn check_peers(
        &self,
        active: &Config,
        config: &Config,
        keys: Keys<'_>,
        may_lose: &[String],
    ) -> Result<Vec<Line>, AdminError> {
        self.check_exemption(active, config)?;
        let view = self.cx.snapshot().view;
        let mut peers = active.peers_of(self.cx.me);
        peers.retain(|&peer| {
            let mut known = view.peers.iter().filter(|p| usize::from(p.node.0) == peer);
            self.parts.link(peer).is_up
                && known.all(|p| p.membership != Membership::Out)
                && !may_lose.contains(&active.nodes[peer].name)
        });
        let mut losses = Vec::from_iter(
            peers
                .iter()
                .filter_map(|&peer| self.loss_by_settings(peer, active, config)),
        );
        peers.retain(|&peer| !config.nodes[peer].gone);
        let is_moved = |index: usize| config.nodes[index].lacks_address_of(&active.nodes[index]);
        let is_tested = |&peer: &usize| matches!(keys, Keys::New(_)) || is_moved(peer);
        let tested = Vec::from_iter(peers.iter().copied().filter(is_tested));
        for (peer, obstacle) in obstacles(config, self.cx.me, &tested).await? {
            let name = &config.nodes[peer].name;
            let is_closed =
                matches!(keys, Keys::New(new) if self.trust.would_close(name, config, new));
            let (why, may_be_meant) = match obstacle {
                Obstacle::Refusal(why) => (why, false),
                Obstacle::Silence(why) if is_closed || is_moved(peer) => (why, !is_closed),
                // The silence is not the edit's fault, and the present connection stays.
                Obstacle::Silence(_) => continue,
            };
            let remedy = match keys {
                Keys::New(_) if !may_be_meant => {
                    "restore the secret or the certificates. To replace the secret, run replctl \
                     certs roll --all. All hosts must trust a new authority before one uses it"
                        .to_owned()
                }
                _ => format!(
                    "correct the addresses of {name}. If they are right, run replctl adjust there \
                     first, or replctl adjust --all"
                ),
            };
            losses.push(Loss {
                peer,
                why,
                remedy,
                may_be_meant,
            });
        }
        self.refuse_losses(active, &losses)?;
        // A removed member has its own warning.
        let lost = losses.iter().filter(|loss| !config.nodes[loss.peer].gone);
        let steps = lost.map(|loss| Line::left(format!("{}: {}", loss.why, loss.remedy)));
        Ok(steps
            .chain(self.step_after_own_move(active, config, &peers))
            .collect())
    }

    /// One host has to go first, so this node may give up its addresses before the `peers` know the
    /// new ones.
    fn step_after_own_move(
        &self,
        active: &Config,
        config: &Config,
        peers: &[usize],
    ) -> Option<Line> {
        let me = &config.nodes[self.cx.me];
        let is_behind = |peer: &&usize| {
            !config.nodes[**peer].runs_repl_witness()
                && self.parts.link(**peer).digest != Some(config.digest())
        };
        let behind = Vec::from_iter(
            peers
                .iter()
                .filter(is_behind)
                .map(|peer| &*config.nodes[*peer].name),
        );
        (!behind.is_empty() && !me.shares_address_with(&active.nodes[self.cx.me])).then(|| {
            let line = Line::left(format!(
                "apply this file on {} too, or no new connection reaches {}",
                behind.join(" and "),
                me.name
            ));
            line.means(Meaning::AwaitsAllNodes)
        })
    }

    /// Returns a loss that needs no test: the peer is removed, or too far away for a shorter lease.
    fn loss_by_settings(&self, peer: usize, active: &Config, config: &Config) -> Option<Loss> {
        let (name, policy) = (&active.nodes[peer].name, &config.policy);
        let (why, remedy) = if config.nodes[peer].gone {
            (
                format!("{name} is not in the file"),
                format!("add it again. To remove it, first run replctl drop {name} on the Primary"),
            )
        } else {
            let round_trip = self.parts.round_trip(peer)?;
            if policy.lease_ms >= active.policy.lease_ms || round_trip <= policy.round_trip_max() {
                return None;
            }
            let ms = round_trip.as_millis();
            (
                format!("a round trip to {name} takes {ms} ms"),
                format!("set lease_ms to at least {}", 3 * ms),
            )
        };
        Some(Loss {
            peer,
            why,
            remedy,
            may_be_meant: true,
        })
    }

    /// Refuses a certain mistake, and the loss of the Primary or of the majority.
    fn refuse_losses(&self, active: &Config, losses: &[Loss]) -> Result<(), AdminError> {
        let snapshot = self.cx.snapshot();
        let is_lost = |node: NodeId| losses.iter().any(|loss| loss.peer == usize::from(node.0));
        let quorum = self.cx.quorum(&snapshot);
        // Before the first promotion there are no writes to stop.
        let has_members = snapshot.view.membership != Membership::Unknown;
        let stops_writes = snapshot.view.primary.is_some_and(is_lost)
            || has_members && quorum.can_commit() && !quorum.without(is_lost).can_commit();
        let mistake = losses.iter().find(|loss| !loss.may_be_meant);
        let Some(Loss { why, remedy, .. }) = mistake.or(losses.first().filter(|_| stops_writes))
        else {
            return Ok(());
        };
        let names = Vec::from_iter(losses.iter().map(|loss| &*active.nodes[loss.peer].name));
        Err(cut_off(format!(
            "{} would be cut off from {} ({why}): {remedy}",
            active.nodes[self.cx.me].name,
            names.join(" and ")
        )))
    }

    /// Refuses to end `continue_alone` while the writes depend on it.
    fn check_exemption(&self, active: &Config, config: &Config) -> Result<(), AdminError> {
        let snapshot = self.cx.snapshot();
        let is_needed = snapshot.diagnosis.last_host.is_exempt
            && !self.cx.quorum(&snapshot).votes().is_majority();
        if is_needed && active.continues_alone && !config.continues_alone {
            return Err(cut_off(format!(
                "{} has no majority, so its writes would stop without continue_alone: keep that \
                 key until another node is back",
                active.nodes[self.cx.me].name
            )));
        }
        Ok(())
    }

    /// Refuses to require TLS while a peer is connected in clear text, which would cut that peer
    /// off.
    pub(super) fn check_clear_peers(
        &self,
        active: &Config,
        closes: bool,
    ) -> Result<(), AdminError> {
        let is_clear = |peer: &usize| self.parts.link(*peer).is_encrypted == Some(false);
        match active.peers_of(self.cx.me).into_iter().find(is_clear) {
            Some(peer) if closes => {
                let name = &active.nodes[peer].name;
                Err(refused(format!(
                    "the connection with {name} is not encrypted yet: give {name} this host's secret, and keep insecure = true under [tls] until `replctl status --verbose` shows all connections as encrypted"
                )))
            }
            _ => Ok(()),
        }
    }
}

fn cut_off(text: String) -> AdminError {
    AdminError::new(ExitCode::NoQuorum, refused(text).message)
}

/// Connects to all `peers` at once, and returns the failures.
async fn obstacles(
    config: &Config,
    me: usize,
    peers: &[usize],
) -> Result<Vec<(usize, Obstacle)>, AdminError> {
    let mut tests = Vec::new();
    for &peer in peers {
        let config = config.clone();
        let test = move || try_connection(&config, &config.nodes[me], &config.nodes[peer]);
        let test = spawn_awaited("adjust", test);
        tests.push(test.map_err(|error| refused(format!("cannot start a thread: {error}")))?);
    }
    let (deadline, mut found) = (tokio::time::Instant::now() + TEST_TIMEOUT, Vec::new());
    for (&peer, test) in peers.iter().zip(tests) {
        let obstacle = match tokio::time::timeout_at(deadline, test).await {
            Ok(Ok(result)) => result.err(),
            _ => Some(Obstacle::Silence(format!(
                "{} does not answer",
                config.nodes[peer].name
            ))),
        };
        found.extend(obstacle.map(|obstacle| (peer, obstacle)));
    }
    Ok(found)
}
