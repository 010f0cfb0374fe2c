//! Keeps the copy of a stopped host from ending the real Primary's term (protocol X5).
//!
//! With two data nodes, a new term needs the promise of this witness or of the old Primary. So a
//! term that appears while that Primary still sends heartbeats was begun by copies of the hosts.

use replicator::types::{Epoch, NodeId, Time};
use replicator::view::{ConnectionState, View};
use replicator::wire::frame::Frame;

use super::cluster::Cluster;

/// Checks the terms that the frames of one connection show.
pub(super) struct TermCheck {
    peer: NodeId,
    /// The epoch in which the node was last allowed to lead. Its heartbeats need no further check.
    leads_in: Epoch,
}

impl TermCheck {
    pub(super) fn new(peer: NodeId) -> Self {
        let leads_in = Epoch(0);
        Self { peer, leads_in }
    }

    /// Fails if the frame contradicts the Primary whose lease this witness supports. A real node
    /// can do that for a moment during a move, and then only has to dial again.
    pub(super) fn check(&mut self, cluster: &Cluster, frame: &Frame) -> Result<(), &'static str> {
        let (epoch, leads) = match frame {
            Frame::Heartbeat { epoch, .. } => (*epoch, true),
            Frame::Config(told) => (told.config.at.epoch, true),
            Frame::Report(report) => (report.tail.epoch, false),
            _ => return Ok(()),
        };
        let is_pair = cluster.enrolment.borrow().roster.data_nodes.len() == 2;
        if !is_pair || leads && epoch == self.leads_in {
            return Ok(());
        }
        let has_rival = cluster.view().is_some_and(|view| {
            let primary = view.primary.filter(|primary| *primary != self.peer);
            let primary = primary.and_then(|primary| cluster.name_of(primary));
            view.heard_lease_until > Time(0)
                && (epoch > view.epoch || leads && epoch == view.epoch)
                && primary.is_some_and(|primary| !self.has_forked(&view, frame, &primary))
        });
        if has_rival {
            return Err("it shows a term beside that of the living Primary, so it is a copy");
        }
        if leads {
            self.leads_in = epoch;
        }
        Ok(())
    }

    /// Whether the node was promoted by force. It must get through, so that the witness learns of
    /// the fork.
    fn has_forked(&self, view: &View, frame: &Frame, primary: &str) -> bool {
        match frame {
            Frame::Report(report) => {
                let config = report.config.as_ref();
                config.is_none_or(|c| c.config.entry(primary).is_none())
            }
            _ => (view.peers.iter())
                .any(|p| p.node == self.peer && p.connection == ConnectionState::StandAlone),
        }
    }
}
