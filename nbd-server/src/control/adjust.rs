//! A config file that was changed is taken up while the node runs, when an operator says so. A mistake in it changes nothing.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use replicator::io::AdminCommand;
use replicator::meta::config::Name;
use replicator::meta::label::LABEL_BLOCKS;
use replicator::meta::volumes::Volumes;
use replicator::types::{BLOCK_BYTES_U64, NodeId, Time};
use replicator::view::Membership;
use tokio::sync::oneshot;

use super::commands::deadline_in;
use super::listen::{Moved, socket_files};
use super::{Shared, peers};
use crate::admin::{AdminError, ExitCode};
use crate::config::{Adjustment, Config, NodeRole, Volume, size};
use crate::handle::ToData;
use crate::startup::{self, Daemon};
use crate::tls::identity::Identity;
use crate::{program, running};

/// How long the checks of a changed config may take. Clients wait 10 s for the answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// What came of a changed file.
#[derive(Default)]
struct Adjusted {
    /// What is new, and was taken up.
    changed: Vec<String>,
    /// What the next start of `repld` takes up.
    restart: Vec<String>,
    /// What is left to an operator, and what to type.
    left: Vec<String>,
    /// What could not be done, and why.
    failed: Vec<String>,
}

impl Adjusted {
    /// What operators read, a line each.
    fn text(&self, dry_run: bool) -> String {
        let changed = if dry_run { "would change" } else { "changed" };
        let all = [
            (changed, &self.changed),
            ("by a restart of repld", &self.restart),
            ("left to do", &self.left),
        ];
        let lines = all
            .into_iter()
            .flat_map(|(what, of)| of.iter().map(move |text| format!("{what}: {text}\n")));
        let text: String = lines.collect();
        if text.is_empty() {
            "nothing has changed\n".to_owned()
        } else {
            text
        }
    }
}

fn refused(text: impl ToString) -> AdminError {
    AdminError::new(
        ExitCode::Usage,
        format!("{}; nothing is changed", text.to_string()),
    )
}

impl Shared {
    /// Takes up what the file has by now, or only says what that would be.
    pub(super) async fn adjust(
        self: &Rc<Self>,
        dry_run: bool,
        timeout_ms: u64,
    ) -> Result<String, AdminError> {
        let bytes = Config::read(&self.config().file).map_err(refused)?;
        self.adjust_to(&bytes, dry_run, timeout_ms).await
    }

    /// Refuses a config with which the next start would fail. Returns what else is left to do.
    async fn check_next_start(
        &self,
        file: Config,
        volumes: Arc<Volumes>,
    ) -> Result<Vec<String>, AdminError> {
        let (runs, node, view) = (self.config(), self.node(), self.data.snapshot().view);
        let check = move || {
            let pid = nix::unistd::getpid().as_raw();
            let daemon = Daemon::new(pid, &runs, &node, &volumes, view.strange_stores);
            startup::check_changes(&daemon, &file)?;
            let has_bytes = view.journal_bytes + LABEL_BLOCKS * BLOCK_BYTES_U64;
            let journal = startup::journal_size_advice(&file, &node, has_bytes);
            let journal = journal.filter(|_| view.journal_bytes > 0);
            let known: Vec<_> = program::in_config(&runs).collect();
            let new = program::in_config(&file).filter(|entry| !known.contains(entry));
            let faults = new.filter_map(|(_, path)| program::check(path).err());
            Ok::<_, String>(journal.into_iter().chain(faults).collect())
        };
        // A disk may hang, and this thread has to keep answering.
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new().name("adjust".into());
        let spawned = thread.spawn(move || drop(sender.send(check())));
        spawned.map_err(|error| refused(format!("cannot start a thread: {error}")))?;
        match tokio::time::timeout(CHECK_TIMEOUT, receiver).await {
            Ok(Ok(result)) => result.map_err(refused),
            _ => Err(AdminError::new(
                ExitCode::Failed,
                "a changed path of the config does not answer, so nothing is changed; check its \
                 disk or mount",
            )),
        }
    }

    /// As [`Self::adjust`], with `bytes` as the contents of the file.
    pub(super) async fn adjust_to(
        self: &Rc<Self>,
        bytes: &[u8],
        dry_run: bool,
        timeout_ms: u64,
    ) -> Result<String, AdminError> {
        let file = Config::from_bytes(&self.config().file, bytes).map_err(refused)?;
        self.await_first_snapshot().await;
        let volumes = self
            .volumes()
            .ok_or_else(|| refused("repld is starting: try again"))?;
        let left = self
            .check_next_start(file.clone(), Arc::clone(&volumes))
            .await?;
        let runs = self.config();
        let wanted = file.volumes.clone();
        let Adjustment {
            config,
            changed,
            restart,
        } = runs.adjusted(self.me, &volumes, file).map_err(refused)?;
        self.refuse_for_the_old(&runs, &config)?;
        let identity = Identity::load(&config, &config.nodes[self.me]).map_err(refused)?;
        let mut adjusted = Adjusted {
            changed,
            restart,
            left,
            ..Adjusted::default()
        };
        let same = match (&self.identity(), &identity) {
            (Some(before), Some(now)) => before.equals(now),
            (before, now) => before.is_none() && now.is_none(),
        };
        if !same {
            let text = "the TLS secret or certificates (`replctl certs` shows them)";
            adjusted.changed.push(text.to_owned());
        }
        let closed = self.untrusted(&config, identity.as_ref());
        adjusted.changed.extend(closed);
        adjusted
            .left
            .extend(self.who_can_write(&runs, &config, &volumes));
        adjusted.left.extend(self.who_still_counts(&runs, &config));
        self.refuse_to_close(&runs, identity.is_some() && !config.tls.insecure)?;
        if !dry_run {
            self.take_up(&runs, config, identity)?;
            running::publish(&runs.nodes[self.me].name, bytes);
            let text = adjusted.text(false).trim_end().replace('\n', "; ");
            tracing::info!("reloaded the config file: {text}");
        }
        if self.node().role == NodeRole::Data {
            let deadline = (!dry_run).then(|| deadline_in(timeout_ms));
            self.adjust_volumes(&wanted, &volumes, deadline, &mut adjusted)
                .await;
        }
        let text = adjusted.text(dry_run);
        if adjusted.failed.is_empty() {
            return Ok(text);
        }
        let failed = adjusted.failed.join("; ");
        Err(AdminError::new(
            ExitCode::Failed,
            format!(
                "{failed}. Everything else is done: {}",
                text.replace('\n', "; ")
            ),
        ))
    }

    /// Clients of volumes that become read-only: what they were told when they came holds until they go.
    fn who_can_write(&self, runs: &Config, config: &Config, volumes: &Volumes) -> Vec<String> {
        let clients = self.data.snapshot().nbd_clients;
        let changes = |name: &str| config.is_read_only(name) && !runs.is_read_only(name);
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

    /// Nodes that the file has no more: where they are part of the majority, the resource waits for them as for one that is down, and nobody
    /// could name them any more. With a new node in the file for each, those are to take their places.
    fn who_still_counts(&self, runs: &Config, config: &Config) -> Vec<String> {
        let view = self.data.snapshot().view;
        let full = view
            .peers
            .iter()
            .filter(|p| p.membership == Membership::Full);
        let full: Vec<_> = full.map(|p| usize::from(p.node.0)).collect();
        if config.peers_of(self.me).len() >= full.len() {
            return Vec::new();
        }
        let peers = runs.peers_of(self.me).into_iter();
        let gone = peers.filter(|n| config.nodes[*n].gone && full.contains(n));
        gone.map(|n| {
            let name = &runs.nodes[n].name;
            format!(
                "{name} still counts as a node that is down: add it to the file again and run replctl adjust, then run replctl drop {name} on the Primary, then remove it from the file"
            )
        })
        .collect()
    }

    /// The first version of the product knows nodes by their places in the file, so it has to have the same file.
    fn refuse_for_the_old(&self, runs: &Config, config: &Config) -> Result<(), AdminError> {
        let peers = runs.peers_of(self.me);
        match peers.iter().find(|n| self.links[**n].has_no_numbers()) {
            Some(old) if runs.digest() != config.digest() => Err(refused(format!(
                "{} runs an older version, which requires all nodes to start with the same config file: upgrade it first",
                runs.nodes[*old].name
            ))),
            _ => Ok(()),
        }
    }

    /// Nobody loses a connection by a config that takes encrypted ones only.
    fn refuse_to_close(&self, runs: &Config, closes: bool) -> Result<(), AdminError> {
        let is_clear = |peer: &usize| self.links[*peer].is_encrypted() == Some(false);
        match runs.peers_of(self.me).into_iter().find(is_clear) {
            Some(peer) if closes => {
                let name = &runs.nodes[peer].name;
                Err(refused(format!(
                    "the connection with {name} is not encrypted yet: give {name} this host's secret, and keep insecure = true under [tls] until `replctl status` shows all connections as encrypted"
                )))
            }
            _ => Ok(()),
        }
    }

    fn take_up(
        self: &Rc<Self>,
        runs: &Config,
        config: Config,
        identity: Option<Identity>,
    ) -> Result<(), AdminError> {
        let replica = config.replica(self.me).map_err(refused)?;
        let (before, now) = (&runs.nodes[self.me], &config.nodes[self.me]);
        let moved = Moved::bind(before, now).map_err(refused)?;
        let needed = socket_files(now);
        for file in socket_files(before) {
            if !needed.contains(&file) {
                // What stays behind disturbs nobody.
                let _ = std::fs::remove_file(file);
            }
        }
        let config = Arc::new(config);
        self.identity.replace(identity);
        self.config.replace(Arc::clone(&config));
        self.status.borrow_mut().dates.adjust(&config, self.me);
        self.close_untrusted();
        self.listen(moved);
        for (peer, node) in config.nodes.iter().enumerate() {
            match runs.nodes.get(peer) {
                None => peers::seek(self, peer),
                Some(before) if before.gone != node.gone => self.links[peer].reach(!node.gone),
                Some(_) => {}
            }
        }
        let gone = (0..).map(NodeId).zip(&config.nodes);
        self.data.send(ToData::Config {
            replica: Box::new(replica),
            gone: gone.filter(|(_, node)| node.gone).map(|n| n.0).collect(),
            disk_timeout_ms: config.policy.disk_timeout_ms,
        });
        self.adjusted.notify_one();
        self.bump();
        Ok(())
    }

    /// Volumes are the resource's: the Primary adds those that are new, and makes larger what is larger in the file. What would lose
    /// something has a verb of its own. Without a time-out nothing is done, only said.
    async fn adjust_volumes(
        &self,
        wanted: &[Volume],
        volumes: &Volumes,
        deadline: Option<Time>,
        adjusted: &mut Adjusted,
    ) {
        let view = self.data.snapshot().view;
        for volume in wanted {
            let (name, bytes) = (&volume.name, volume.size_bytes);
            let has = volumes.find(name).map(|(_, v)| v.bytes);
            if has == Some(bytes) {
                continue;
            }
            if let Some(has) = has.filter(|has| *has > bytes) {
                let (has, text) = (size::format(has), size::format(bytes));
                adjusted.left.push(format!(
                    "volume {name} has {has}, but {text} in the file: set size = \"{has}\" there. To destroy the data past {text} on all nodes instead: replctl resize {name} {text} --force"
                ));
                continue;
            }
            let what = match has {
                None => format!("volume {name} is new"),
                Some(_) => format!("volume {name} has {}", size::format(bytes)),
            };
            let store = self.node().store_path(volume);
            if let Some(why) = self.store_taken(&store, volumes).filter(|_| has.is_none()) {
                let list = match view.serving && deadline.is_some() {
                    true => &mut adjusted.failed,
                    false => &mut adjusted.left,
                };
                list.push(format!("{what}: {why}"));
                continue;
            }
            if !view.serving {
                let primary = view.primary.map(|primary| self.name_of(primary));
                let there = primary.map_or_else(String::new, |name| format!(", {name}"));
                adjusted.left.push(format!(
                    "{what}: once all nodes have the file, run replctl adjust on the Primary{there}"
                ));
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
                    self.execute(command).await
                }
            };
            match done {
                Ok(()) => adjusted.changed.push(what),
                Err(error) => adjusted.failed.push(format!("{what}: {error}")),
            }
        }
        let known = |name: &str| wanted.iter().any(|v| v.name == name);
        for (_, volume) in volumes.iter().filter(|(_, v)| !known(&v.name)) {
            adjusted.left.push(format!(
                "volume {0} is not in the file: add it again (a volume cannot be renamed). To discard its data on all nodes instead: replctl remove-volume {0}",
                volume.name
            ));
        }
    }
}
