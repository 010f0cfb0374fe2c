//! Translates a request from the admin socket into the core's command.
//!
//! This is the only translation on the way to the core. Node names become node numbers, volume
//! names are checked, and time-outs become deadlines.

use repl_cluster::admin::protocol::Request;
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::{Config, NodeRole, size};
use repl_cluster::node::stores::store_taken;
use replicator::io::AdminCommand;
use replicator::meta::config::Name;
use replicator::types::NodeId;

use super::Commands;
use crate::control::common::deadlines::deadline_in;

impl Commands {
    /// Returns the command for `request`, or the reason why the request is invalid on this node.
    pub(crate) fn resolve(&self, request: Request) -> Result<AdminCommand, AdminError> {
        Ok(match request {
            Request::Promote { timeout_ms, force } => {
                let deadline = deadline_in(timeout_ms);
                if force {
                    AdminCommand::Force { deadline }
                } else {
                    AdminCommand::Promote { deadline }
                }
            }
            Request::Demote { .. } => AdminCommand::Demote,
            Request::Connect { peer } => AdminCommand::Connect {
                peer: self.find_peer(&peer)?,
            },
            Request::Disconnect { peer } => AdminCommand::Disconnect {
                peer: self.find_peer(&peer)?,
            },
            Request::Drop { peer, timeout_ms } => AdminCommand::Drop {
                peer: self.find_peer(&peer)?,
                deadline: deadline_in(timeout_ms),
            },
            Request::Return { peer, timeout_ms } => AdminCommand::Return {
                peer: self.find_peer(&peer)?,
                deadline: deadline_in(timeout_ms),
            },
            Request::Replace { peer, timeout_ms } => AdminCommand::Replace {
                peer: self.find_peer(&peer)?,
                deadline: deadline_in(timeout_ms),
            },
            Request::Invalidate { timeout_ms, force } => AdminCommand::Invalidate {
                deadline: deadline_in(timeout_ms),
                insists: force,
            },
            Request::Fence { peer, timeout_ms } => AdminCommand::Fence {
                peer: self.find_peer(&peer)?,
                deadline: deadline_in(timeout_ms),
            },
            Request::Unfence { peer, timeout_ms } => AdminCommand::Unfence {
                peer: self.find_node(&peer)?,
                deadline: deadline_in(timeout_ms),
            },
            Request::Failover { timeout_ms } => AdminCommand::Failover {
                deadline: deadline_in(timeout_ms),
            },
            Request::ConfirmStopped { peer } => AdminCommand::ConfirmStopped {
                peer: self.find_peer(&peer)?,
            },
            Request::Resize {
                volume,
                size,
                force,
                timeout_ms,
            } => AdminCommand::Resize {
                volume: self.find_volume_to_resize(&volume, size, force)?,
                bytes: size,
                deadline: deadline_in(timeout_ms),
            },
            Request::AddVolume { volume, timeout_ms } => {
                let (volume, bytes) = self.find_new_volume(&volume)?;
                AdminCommand::AddVolume {
                    volume,
                    bytes,
                    deadline: deadline_in(timeout_ms),
                }
            }
            Request::RemoveVolume { volume, timeout_ms } => AdminCommand::RemoveVolume {
                volume: self.find_volume(&volume)?.0,
                deadline: deadline_in(timeout_ms),
            },
            Request::Upgrade { timeout_ms } => AdminCommand::RaiseLevel {
                deadline: deadline_in(timeout_ms),
            },
            Request::SuspendIo { timeout_ms } => AdminCommand::SuspendIo {
                deadline: deadline_in(timeout_ms),
            },
            Request::ResumeIo => AdminCommand::ResumeIo,
            Request::Verify {
                repair,
                bytes_per_second,
            } => AdminCommand::Verify {
                repair,
                bytes_per_second,
            },
            Request::StopVerify => AdminCommand::StopVerify,
            // The core has no command for these.
            Request::Status
            | Request::PromoteToMount { .. }
            | Request::Resume { .. }
            | Request::Watch
            | Request::AwaitNews { .. }
            | Request::Events
            | Request::History { .. }
            | Request::Counters
            | Request::LastHour
            | Request::Facts { .. }
            | Request::Follow { .. }
            | Request::FollowService
            | Request::OmitRepeats
            | Request::Points
            | Request::HasPoint { .. }
            | Request::ClosestPoint { .. }
            | Request::Adjust { .. }
            | Request::PreviewConfig { .. }
            | Request::Inventory { .. }
            | Request::Room { .. }
            | Request::FileSummary { .. }
            | Request::OfferRecord { .. }
            | Request::SetFindings { .. }
            | Request::Service { .. }
            | Request::TakeLease { .. }
            | Request::AdoptClient { .. }
            | Request::ReleaseLease { .. }
            | Request::RepairBlock { .. }
            | Request::ZeroLostBlock { .. }
            | Request::Mark { .. }
            | Request::BeginRewind { .. }
            | Request::EndRewind { .. }
            | Request::Restart { .. }
            | Request::AwaitRestart
            | Request::Decide { .. }
            | Request::ConfirmFenced { .. }
            | Request::LimitedHold { .. }
            | Request::EndHold { .. } => {
                let text = "this request is not a command for the data thread";
                return Err(AdminError::new(ExitCode::Failed, text));
            }
        })
    }

    /// Returns the number of the node with this name, which may be this node.
    fn find_node(&self, name: &str) -> Result<NodeId, AdminError> {
        match u8::try_from(self.cx.me) {
            Ok(me) if self.cx.node().name == name => Ok(NodeId(me)),
            _ => self.find_peer(name),
        }
    }

    /// Returns the number of the other node with this name.
    fn find_peer(&self, name: &str) -> Result<NodeId, AdminError> {
        let config = self.cx.config();
        let peers = config.peers_of(self.cx.me);
        let name_of = |n: &usize| config.nodes[*n].name.as_str();
        let index = peers.iter().find(|n| name_of(n) == name).copied();
        index
            .and_then(|index| u8::try_from(index).ok())
            .map(NodeId)
            .ok_or_else(|| {
                let known: Vec<_> = peers.iter().map(name_of).collect();
                let text = format!(
                    "there is no peer {name:?}; the peers are {}",
                    known.join(", ")
                );
                AdminError::new(ExitCode::Usage, text)
            })
    }

    /// Returns the name and the size of an existing volume.
    fn find_volume(&self, name: &str) -> Result<(Name, u64), AdminError> {
        // A witness has no volumes. It refers to the Primary, like any Secondary.
        if self.cx.node().role == NodeRole::Witness {
            self.require_primary()?;
        }
        let volumes = self.cx.volumes().unwrap_or_default();
        if let Some((_, volume)) = volumes.find(name) {
            return Ok((volume.name, volume.bytes));
        }
        let known: Vec<_> = volumes.iter().map(|(_, v)| v.name.to_string()).collect();
        let text = format!(
            "there is no volume {name:?}; the volumes are {}",
            known.join(", ")
        );
        Err(AdminError::new(ExitCode::Usage, text))
    }

    /// Returns the name of an existing volume. Refuses to shrink it without `force`.
    fn find_volume_to_resize(
        &self,
        name: &str,
        bytes: u64,
        force: bool,
    ) -> Result<Name, AdminError> {
        let (volume, old_bytes) = self.find_volume(name)?;
        if bytes >= old_bytes || force {
            return Ok(volume);
        }
        self.require_primary()?;
        let text = format!(
            "{name} has {}: shrinking it destroys the data past the new end; to do so, detach its clients and add --force",
            size::texts(old_bytes, bytes).0
        );
        Err(AdminError::new(ExitCode::Failed, text))
    }

    /// Reads the config file again, and returns the name and the size that it gives a volume.
    fn find_new_volume(&self, name: &str) -> Result<(Name, u64), AdminError> {
        let active = self.cx.config();
        let file = active.file.display();
        let usage = |text: String| AdminError::new(ExitCode::Usage, text);
        let config = Config::load(&active.file).map_err(|error| usage(error.to_string()))?;
        let found = config.volumes.iter().find(|v| v.name == name);
        let volume = found.ok_or_else(|| {
            usage(format!(
                "{file} has no volume {name:?}: add it, with its size, on every node and try again"
            ))
        })?;
        let volumes = self.cx.volumes().unwrap_or_default();
        if volumes.find(name).is_none()
            && self.require_primary().is_ok()
            && let Ok((_, node)) = config.node(&self.cx.node().name)
            && let Some(why) = store_taken(&self.cx.node(), &node.store_path(volume), &volumes)
        {
            return Err(AdminError::new(ExitCode::Failed, why));
        }
        let name =
            Name::from(&volume.name).map_err(|_| usage("the name is too long".to_owned()))?;
        Ok((name, volume.size_bytes))
    }

    /// Fails, with a reference to the Primary, unless this node serves.
    fn require_primary(&self) -> Result<(), AdminError> {
        let view = self.cx.snapshot().view;
        match view.primary {
            _ if view.serving => Ok(()),
            Some(primary) => {
                let name = self.cx.name_of(primary);
                let text = format!("{name} is Primary: run this command there");
                Err(AdminError::new(ExitCode::OtherPrimary, text))
            }
            None => Err(AdminError::new(
                ExitCode::Failed,
                "this node is not Primary: run this command on the Primary",
            )),
        }
    }
}
