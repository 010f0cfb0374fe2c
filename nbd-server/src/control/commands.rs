//! Turns an operator's request into a command for the data thread, and runs it.
//!
//! `resolve` translates the request, and `notices` has the texts that follow a success. This file
//! repeats the commands whose refusal may pass at once.

mod notices;
mod resolve;

use std::rc::Rc;
use std::time::{Duration, Instant};

use repl_cluster::admin::votes::{DECISION_TIMEOUT, Decision};
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::host::threads::spawn;
use repl_cluster::node::stores::Devices;
use replicator::io::AdminCommand;
use replicator::meta::bookmark::BadBookmark;
use replicator::meta::volumes::VolumeRecord;
use replicator::types::{Time, VolumeId};

use crate::control::common::deadlines::{deadline_in, time_until};
use crate::control::common::{ANSWER_TIMEOUT, BRIEF, Context, POLL, WORK_MIN};

/// How long a demotion may take. It first applies all pending records.
const DEMOTE_TIMEOUT: Duration = Duration::from_secs(110);

/// The pause before a promotion is retried while a disk hangs.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The pause before a refused request is sent to the Primary again.
const RETRY: Duration = Duration::from_millis(250);

/// How often a command that is refused because of a client is repeated. This is a count, because a
/// time limit could pass while the data thread does not run at all.
const IN_USE_RETRIES: u32 = 25;

/// Runs operators' commands.
#[derive(Debug)]
pub(super) struct Commands {
    cx: Rc<Context>,
}

impl Commands {
    pub(super) fn new(cx: &Rc<Context>) -> Self {
        Self { cx: Rc::clone(cx) }
    }

    /// Runs a command, and returns the notice for the operator. `force` permits a demotion with
    /// attached clients.
    pub(super) async fn run(
        &self,
        command: AdminCommand,
        force: bool,
    ) -> Result<Option<String>, AdminError> {
        match command {
            AdminCommand::Promote { deadline } => self.promote(deadline).await?,
            AdminCommand::Demote if force => self.demote(AdminCommand::ForcedDemote).await?,
            AdminCommand::Demote
            | AdminCommand::Resize { .. }
            | AdminCommand::RemoveVolume { .. } => self.execute_after_detach(command).await?,
            AdminCommand::Invalidate { deadline, insists } => {
                self.invalidate(deadline, insists).await?;
                self.record_devices();
            }
            AdminCommand::Disconnect { peer } => {
                // The notice depends on the quorum before the disconnect.
                let notice = self.disconnect_notice(peer);
                self.cx.execute(command).await?;
                return Ok(notice);
            }
            _ => self.cx.execute(command).await?,
        }
        Ok(self.notice_after(command))
    }

    /// Passes an operator's decision about a witness's vote to the core.
    pub(super) async fn decide(&self, decision: Decision) -> Result<(), AdminError> {
        let command = match decision {
            Decision::RestoreVote => AdminCommand::RestoreVote,
            Decision::OverruleWitness => AdminCommand::OverruleWitness,
        };
        self.cx.run(command, DECISION_TIMEOUT).await
    }

    /// Commits a bookmark.
    pub(super) async fn mark(&self, name: &str, timeout_ms: u64) -> Result<(), AdminError> {
        let invalid = |why: BadBookmark| AdminError::new(ExitCode::Usage, why.to_string());
        let (name, deadline) = (name.parse().map_err(invalid)?, deadline_in(timeout_ms));
        self.cx.refuse_if_stopping()?;
        let command = AdminCommand::Bookmark { name, deadline };
        let timeout = time_until(deadline) + ANSWER_TIMEOUT;
        self.cx.run(command, timeout).await
    }

    /// Repairs a block that the reader of a point has found bad.
    pub(super) async fn repair_block(
        &self,
        name: &str,
        block: u64,
        timeout_ms: u64,
    ) -> Result<(), AdminError> {
        let volume = self.served_volume(name)?;
        let command = AdminCommand::RepairBlock { volume, block };
        self.cx
            .run(command, time_until(deadline_in(timeout_ms)))
            .await
    }

    /// Overwrites a block with zeroes, if no reachable node can read it.
    pub(super) async fn zero_lost_block(
        &self,
        name: &str,
        block: u64,
        timeout_ms: u64,
    ) -> Result<(), AdminError> {
        self.cx.refuse_if_stopping()?;
        let (volume, deadline) = (self.served_volume(name)?, deadline_in(timeout_ms));
        let command = AdminCommand::ZeroLostBlock {
            volume,
            block,
            deadline,
        };
        self.cx
            .run(command, time_until(deadline) + ANSWER_TIMEOUT)
            .await
    }

    fn served_volume(&self, name: &str) -> Result<VolumeId, AdminError> {
        let volume = self.cx.volumes().and_then(|all| Some(all.find(name)?.0));
        volume.ok_or_else(|| {
            let text = format!("this node serves no volume {name:?}");
            AdminError::new(ExitCode::Failed, text)
        })
    }

    async fn demote(&self, command: AdminCommand) -> Result<(), AdminError> {
        self.cx.refuse_if_stopping()?;
        self.cx.run(command, DEMOTE_TIMEOUT).await
    }

    /// Promotes this node. While one of its disks hangs, retries until `deadline`.
    async fn promote(&self, deadline: Time) -> Result<(), AdminError> {
        loop {
            let left = time_until(deadline);
            let error = match self.cx.execute(AdminCommand::Promote { deadline }).await {
                Err(error) if error.code == ExitCode::NotUpToDate => error,
                other => return other,
            };
            let snapshot = self.cx.snapshot();
            if snapshot.trouble.silence.is_none() {
                return Err(error);
            }
            if left.is_zero() {
                // A frozen Primary has timed out by now. If one is still known, it is alive, and
                // that is the more important reason.
                let primary = snapshot.view.primary.map(|p| self.cx.name_of(p));
                return Err(primary.map_or(error.clone(), |name| {
                    let text = format!("{name} is Primary; {}", error.message);
                    AdminError::new(ExitCode::OtherPrimary, text)
                }));
            }
            tokio::time::sleep(RETRY_PAUSE.min(left)).await;
        }
    }

    /// Invalidates this node. The Primary refuses while it needs this copy, which a Secondary
    /// cannot see beforehand. The third node may be just reconnecting, so the request is repeated
    /// briefly.
    async fn invalidate(&self, deadline: Time, insists: bool) -> Result<(), AdminError> {
        let mut first_refusal = None;
        loop {
            let result = self
                .cx
                .execute(AdminCommand::Invalidate { deadline, insists })
                .await;
            let is_needed = matches!(&result, Err(error) if error.code == ExitCode::NoQuorum);
            let refused_for = first_refusal.get_or_insert_with(Instant::now).elapsed();
            if !is_needed || refused_for >= BRIEF || time_until(deadline) < WORK_MIN + RETRY {
                return result;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Runs a command that is refused while an NBD client is attached. The data thread may see a
    /// connection close only after `replctl detach` has returned, so the request is repeated
    /// briefly.
    async fn execute_after_detach(&self, command: AdminCommand) -> Result<(), AdminError> {
        let mut retries = 0;
        loop {
            let result = match command {
                AdminCommand::Demote => self.demote(command).await,
                _ => self.cx.execute(command).await,
            };
            let is_in_use = matches!(&result, Err(error) if error.code == ExitCode::InUse);
            if !is_in_use || retries == IN_USE_RETRIES {
                return result;
            }
            retries += 1;
            tokio::time::sleep(POLL).await;
        }
    }

    /// Records which devices hold the stores, because an operator may have replaced one. Uses its
    /// own thread, because the disk may hang.
    fn record_devices(&self) {
        let (node, volumes) = (self.cx.node(), self.cx.snapshot().volumes);
        let save = move || {
            let store = |v: &VolumeRecord| (v.name.to_string(), node.store_of(&v.name));
            let devices = Devices::of(volumes.iter().map(|(_, v)| store(v)));
            if let Err(error) = devices.save(&node) {
                tracing::warn!("cannot record the names of this node's disks: {error}");
            }
        };
        if let Err(error) = spawn("devices", save) {
            tracing::warn!(
                "cannot record the names of this node's disks: cannot start a thread ({error})"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use replicator::types::NodeId;

    use super::*;
    use crate::control::testing::Bench;
    use repl_cluster::admin::protocol::Request;

    #[test]
    fn a_demotion_is_repeated_while_a_client_is_leaving_but_not_for_ever() {
        let bench = Bench::new(2);
        let commands = Commands::new(&bench.cx);
        for (refusals, succeeds) in [(2, true), (IN_USE_RETRIES + 1, false)] {
            let mut tries = 0;
            let core = |_| {
                tries += 1;
                match tries > refusals {
                    true => Ok(()),
                    false => Err(AdminError::new(ExitCode::InUse, "in use")),
                }
            };
            let result = bench.run_with(core, commands.run(AdminCommand::Demote, false));
            assert_eq!(result.is_ok(), succeeds);
        }
    }

    #[test]
    fn only_a_peer_s_name_becomes_a_node_number() {
        let commands = Commands::new(&Bench::new(2).cx);
        let connect = |peer: &str| commands.resolve(Request::Connect { peer: peer.into() });
        assert_eq!(connect("b"), Ok(AdminCommand::Connect { peer: NodeId(1) }));
        assert_eq!(connect("a").unwrap_err().code, ExitCode::Usage);
    }

    #[test]
    fn one_block_less_is_a_shrink_and_needs_force() {
        let bench = Bench::new(1);
        bench.publish(|snapshot| snapshot.view.serving = true);
        let resolves = |volume: &str, size, force| {
            let request = Request::Resize {
                volume: volume.into(),
                size,
                force,
                timeout_ms: 0,
            };
            Commands::new(&bench.cx).resolve(request).is_ok()
        };
        assert!(resolves("db", 64 << 20, false) && resolves("db", (64 << 20) - 4096, true));
        assert!(!resolves("db", (64 << 20) - 4096, false) && !resolves("db2", 64 << 20, true));
    }

    #[test]
    fn a_node_can_unfence_itself_and_no_command_names_a_removed_node() {
        let bench = Bench::new(3);
        bench.configure(|config| config.nodes[2].gone = true);
        let (commands, timeout_ms) = (Commands::new(&bench.cx), 0);
        for (name, fences, unfences) in [("a", false, true), ("b", true, true), ("c", false, false)]
        {
            let peer = || name.to_owned();
            assert_eq!(
                commands
                    .resolve(Request::Fence {
                        peer: peer(),
                        timeout_ms
                    })
                    .is_ok(),
                fences
            );
            assert_eq!(
                commands
                    .resolve(Request::Unfence {
                        peer: peer(),
                        timeout_ms
                    })
                    .is_ok(),
                unfences
            );
        }
    }

    #[test]
    fn each_request_becomes_its_own_command_with_its_deadline() {
        use crate::control::common::deadlines::deadline_mut;
        use AdminCommand as Core;
        let (commands, peer, deadline) = (Commands::new(&Bench::new(2).cx), NodeId(1), Time(0));
        for (fields, expected) in [
            (r#""promote""#, Core::Promote { deadline }),
            (r#""promote","force":true"#, Core::Force { deadline }),
            (r#""drop","peer":"b""#, Core::Drop { peer, deadline }),
            (r#""return","peer":"b""#, Core::Return { peer, deadline }),
            (r#""replace","peer":"b""#, Core::Replace { peer, deadline }),
            (r#""fence","peer":"b""#, Core::Fence { peer, deadline }),
            (r#""unfence","peer":"b""#, Core::Unfence { peer, deadline }),
            (r#""failover""#, Core::Failover { deadline }),
            (r#""upgrade""#, Core::RaiseLevel { deadline }),
            (r#""suspend-io""#, Core::SuspendIo { deadline }),
            (
                r#""invalidate""#,
                Core::Invalidate {
                    deadline,
                    insists: false,
                },
            ),
            (
                r#""invalidate","force":true"#,
                Core::Invalidate {
                    deadline,
                    insists: true,
                },
            ),
        ] {
            let line = format!(r#"{{"verb":{fields},"timeout_ms":7200000}}"#);
            let mut command = commands
                .resolve(Request::read(line.as_bytes()).unwrap())
                .unwrap();
            let at = std::mem::replace(deadline_mut(&mut command).unwrap(), deadline);
            assert!(
                (3600..=7200).contains(&time_until(at).as_secs()),
                "{fields}"
            );
            assert_eq!(command, expected);
        }
    }
}
