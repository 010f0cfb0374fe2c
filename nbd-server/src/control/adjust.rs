//! Reloads the config file of a running node. An invalid file changes nothing.

mod peers;
mod undo;

use std::sync::Arc;
use std::time::Duration;

use data_path::channel::ToData;
use repl_cluster::admin::adjusted::{self, Line, Meaning};
use repl_cluster::admin::next_steps::wording;
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::{Adjustment, Config, Node, NodeRole, Volume, size};
use repl_cluster::node::running;
use repl_cluster::node::stores::store_taken;
use repl_cluster::tls::identity::Identity;
use replicator::io::AdminCommand;
use replicator::meta::config::Name;
use replicator::meta::volumes::Volumes;
use replicator::types::{NodeId, Time};

use self::peers::Keys;
use self::undo::UndoChange;
use crate::control::common::deadlines::deadline_in;
use crate::control::common::next_start::{self, refused};
use crate::control::common::{Context, LinkState, Trust};
use repl_cluster::node::listen::ListenError;

/// The outcome of a reload.
#[derive(Clone, Default)]
struct Adjusted {
    /// The changes that were applied.
    changed: Vec<String>,
    /// The changes that need a restart of `repld`.
    restart: Vec<String>,
    /// The steps that are left to the operator, with their commands.
    left: Vec<Line>,
    /// The changes that failed, with their reasons.
    failed: Vec<String>,
}

impl Adjusted {
    /// Returns one line for each change.
    fn lines(&self, dry_run: bool) -> Vec<Line> {
        let changed = self.changed.iter().map(|what| Line::change(what, dry_run));
        let restart = self.restart.iter().map(Line::deferred);
        let mut lines = Vec::from_iter(changed.chain(restart).chain(self.left.clone()));
        if lines.is_empty() {
            lines.push(Line::new("nothing has changed").means(Meaning::Unchanged));
        }
        lines
    }
}

/// What a reload needs from the other parts.
pub(super) trait Parts {
    /// Returns the state of the connection to a peer.
    fn link(&self, peer: usize) -> LinkState;
    /// Returns the shortest recent round trip of that connection, as the kernel has measured it.
    fn round_trip(&self, peer: usize) -> Option<Duration>;
    /// Listens on the addresses of `now` instead of those of `before`, or changes nothing.
    fn move_listeners(&self, before: &Node, now: &Node) -> Result<(), ListenError>;
    /// Applies the active config, which has just replaced `before`.
    fn follow_config(&self, before: &Config);
}

/// The operator's choices for one reload.
#[derive(Default)]
pub(super) struct Order {
    /// Whether to change nothing.
    pub(super) dry_run: bool,
    /// How long the changes of volumes and of the undo file may take.
    pub(super) timeout_ms: u64,
    /// Whether a loss of undo points is confirmed.
    pub(super) discard_points: bool,
    /// The peers that the new config need not reach.
    pub(super) may_lose: Vec<String>,
}

/// One reload.
pub(super) struct Reload<'a> {
    pub(super) cx: &'a Context,
    pub(super) trust: &'a Trust,
    pub(super) parts: &'a dyn Parts,
}

impl Reload<'_> {
    /// Reloads the config file and returns the outcome.
    pub(super) async fn adjust(&self, order: &Order) -> Result<Vec<Line>, AdminError> {
        let bytes = Config::read(&self.cx.config().file).map_err(refused)?;
        self.adjust_to(&bytes, order).await
    }

    /// As [`Self::adjust`], with `bytes` as the contents of the file.
    pub(super) async fn adjust_to(
        &self,
        bytes: &[u8],
        order: &Order,
    ) -> Result<Vec<Line>, AdminError> {
        let dry_run = order.dry_run;
        let file = Config::from_bytes(&self.cx.config().file, bytes).map_err(refused)?;
        self.cx.await_first_snapshot().await;
        let volumes = self
            .cx
            .volumes()
            .ok_or_else(|| refused("repld is starting: try again"))?;
        let left = next_start::check(self.cx, file.clone(), Arc::clone(&volumes)).await?;
        let active = self.cx.config();
        let wanted = file.volumes.clone();
        let Adjustment {
            config,
            changed,
            restart,
        } = active
            .adjusted(self.cx.me, &volumes, file)
            .map_err(refused)?;
        let identity = Identity::load(&config, &config.nodes[self.cx.me]).map_err(refused)?;
        let mut adjusted = Adjusted {
            changed,
            restart,
            left,
            ..Adjusted::default()
        };
        let same = match (&self.trust.identity(), &identity) {
            (Some(before), Some(now)) => before.equals(now),
            (before, now) => before.is_none() && now.is_none(),
        };
        if !same {
            let text = "the TLS secret or certificates (`replctl certs` shows them)";
            adjusted.changed.push(text.to_owned());
        }
        let closed = self.trust.untrusted(&config, identity.as_ref());
        adjusted.changed.extend(closed);
        let mut warnings = self.writable_client_warnings(&active, &config, &volumes);
        warnings.extend(self.removed_member_warnings(&active, &config));
        adjusted.left.extend(warnings.iter().map(Line::left));
        self.check_clear_peers(&active, identity.is_some() && !config.tls.insecure)?;
        let keys = match same {
            true => Keys::Same,
            false => Keys::New(identity.as_ref()),
        };
        let steps = self.check_peers(&active, &config, keys, &order.may_lose);
        adjusted.left.extend(steps.await?);
        let undo = UndoChange::plan(self.cx, &config).await?;
        if !Arc::ptr_eq(&active, &self.cx.config()) {
            return Err(refused("another reload ran at the same time: try again"));
        }
        if !dry_run {
            if !order.discard_points {
                next_start::check_points(self.cx, &config)?;
            }
            self.apply_config(&active, config, identity)?;
            if let Some(undo) = &undo {
                undo.begin(self.cx);
            }
            running::publish(&active.nodes[self.cx.me].name, bytes);
            let mut logged = adjusted.clone();
            logged
                .changed
                .extend(undo.as_ref().map(|_| "[undo]".to_owned()));
            let text = adjusted::text(&logged.lines(false))
                .trim_end()
                .replace('\n', "; ");
            tracing::info!("reloaded the config file: {text}");
        }
        if self.cx.node().role == NodeRole::Data {
            let deadline = (!dry_run).then(|| deadline_in(order.timeout_ms));
            self.adjust_volumes(&wanted, &volumes, deadline, &mut adjusted)
                .await;
            if let Some(undo) = undo {
                undo.finish(self.cx, deadline, &mut adjusted).await;
            }
        }
        let lines = adjusted.lines(dry_run);
        if adjusted.failed.is_empty() {
            return Ok(lines);
        }
        let failed = adjusted.failed.join("; ");
        Err(AdminError::new(
            ExitCode::Failed,
            format!(
                "{failed}. Everything else is done: {}",
                adjusted::text(&lines).trim_end().replace('\n', "; ")
            ),
        ))
    }

    /// Returns a warning for each volume that becomes read-only while it has clients. A client
    /// keeps the write access that it negotiated until it disconnects.
    fn writable_client_warnings(
        &self,
        active: &Config,
        config: &Config,
        volumes: &Volumes,
    ) -> Vec<String> {
        let clients = self.cx.snapshot().nbd_clients;
        let changes = |name: &str| config.is_read_only(name) && !active.is_read_only(name);
        let changing = volumes.iter().filter(|(_, v)| changes(&v.name));
        let of = changing.map(|(id, v)| (v, clients[usize::from(id.0)]));
        of.filter(|(_, count)| *count > 0)
            .map(|(v, count)| {
                format!(
                    "volume {} still has clients that can write ({count}): detach them and attach them again",
                    v.name
                )
            })
            .collect()
    }

    /// Returns a warning for each removed node that still counts towards the majority. The resource
    /// treats such a node as down, and no command can name it any more.
    ///
    /// There is no warning if the file adds a node for each removed one: those are replacements.
    fn removed_member_warnings(&self, active: &Config, config: &Config) -> Vec<String> {
        let snapshot = self.cx.snapshot();
        let quorum = self.cx.quorum(&snapshot);
        let voters = snapshot
            .view
            .peers
            .iter()
            .filter(|p| quorum.is_voter(p.node));
        let voters: Vec<_> = voters.map(|p| usize::from(p.node.0)).collect();
        if config.peers_of(self.cx.me).len() >= voters.len() {
            return Vec::new();
        }
        let peers = active.peers_of(self.cx.me).into_iter();
        let gone = peers.filter(|n| config.nodes[*n].gone && voters.contains(n));
        gone.map(|n| {
            let name = &active.nodes[n].name;
            format!(
                "{name} still counts as a node that is down: add it to the file again and run replctl adjust, then run replctl drop {name} on the Primary, then remove it from the file"
            )
        })
        .collect()
    }

    fn apply_config(
        &self,
        active: &Config,
        config: Config,
        identity: Option<Identity>,
    ) -> Result<(), AdminError> {
        let replica = config.replica(self.cx.me).map_err(refused)?;
        let (before, now) = (&active.nodes[self.cx.me], &config.nodes[self.cx.me]);
        self.parts.move_listeners(before, now).map_err(refused)?;
        let config = Arc::new(config);
        if config.service != self.cx.config().service {
            self.cx
                .data
                .send(ToData::Wording(wording(config.service.is_some())));
        }
        if config.continues_alone != self.cx.config().continues_alone {
            self.cx
                .data
                .send(ToData::ContinueAlone(config.continues_alone));
        }
        self.cx.set_config(Arc::clone(&config));
        self.trust.reload(identity);
        self.parts.follow_config(active);
        let gone = (0..).map(NodeId).zip(&config.nodes);
        self.cx.data.send(ToData::Config {
            replica: Box::new(replica),
            gone: gone.filter(|(_, node)| node.gone).map(|n| n.0).collect(),
            disk_timeout_ms: config.policy.disk_timeout_ms,
        });
        self.cx.changes.announce();
        Ok(())
    }

    /// Adds and grows volumes to match the file. Only the Primary does so, because volumes belong
    /// to the whole resource.
    ///
    /// Shrinking and removing destroy data, so they are left to their own verbs. Without a deadline
    /// this is a dry run.
    async fn adjust_volumes(
        &self,
        wanted: &[Volume],
        volumes: &Volumes,
        deadline: Option<Time>,
        adjusted: &mut Adjusted,
    ) {
        let view = self.cx.snapshot().view;
        for volume in wanted {
            let (name, bytes) = (&volume.name, volume.size_bytes);
            let has = volumes.find(name).map(|(_, v)| v.bytes);
            if has == Some(bytes) {
                continue;
            }
            if let Some(has) = has.filter(|has| *has > bytes) {
                let (has, text) = (size::format(has), size::format(bytes));
                adjusted.left.push(Line::left(format!(
                    "volume {name} has {has}, but {text} in the file: set size = \"{has}\" there. To destroy the data past {text} on all nodes instead: replctl resize {name} {text} --force"
                )));
                continue;
            }
            let what = match has {
                None => format!("volume {name} is new"),
                Some(_) => format!("volume {name} has {}", size::format(bytes)),
            };
            let store = self.cx.node().store_path(volume);
            if let Some(why) =
                store_taken(&self.cx.node(), &store, volumes).filter(|_| has.is_none())
            {
                match view.serving && deadline.is_some() {
                    true => adjusted.failed.push(format!("{what}: {why}")),
                    false => adjusted.left.push(Line::left(format!("{what}: {why}"))),
                }
                continue;
            }
            if !view.serving {
                let primary = view.primary.map(|primary| self.cx.name_of(primary));
                let there = primary.map_or_else(String::new, |name| format!(", {name}"));
                let line = Line::left(format!(
                    "{what}: once all nodes have the file, run replctl adjust on the Primary{there}"
                ));
                adjusted.left.push(line.means(Meaning::AwaitsAllNodes));
                continue;
            }
            let done = match (deadline, Name::from(name)) {
                (None, _) => Ok(()),
                (_, Err(_)) => Err(refused("the name is too long")),
                (Some(deadline), Ok(volume)) => {
                    let command = match has {
                        None => AdminCommand::AddVolume {
                            volume,
                            bytes,
                            deadline,
                        },
                        Some(_) => AdminCommand::Resize {
                            volume,
                            bytes,
                            deadline,
                        },
                    };
                    self.cx.execute(command).await
                }
            };
            match done {
                Ok(()) => adjusted.changed.push(what),
                Err(error) => adjusted.failed.push(format!("{what}: {error}")),
            }
        }
        let known = |name: &str| wanted.iter().any(|v| v.name == name);
        for (_, volume) in volumes.iter().filter(|(_, v)| !known(&v.name)) {
            adjusted.left.push(Line::left(format!(
                "volume {0} is not in the file: add it again (a volume cannot be renamed). To discard its data on all nodes instead: replctl remove-volume {0}",
                volume.name
            )));
        }
    }
}

#[cfg(test)]
mod tests;
