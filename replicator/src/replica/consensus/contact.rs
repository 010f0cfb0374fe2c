//! Measures the contact with a majority of the voters. It shows a supervisor whether only the
//! Primary was lost, or this node was cut off too. No safety rule depends on it.

use arrayvec::ArrayVec;

use crate::disk::Disk;
use crate::env::Env;
use crate::memory::Memory;
use crate::meta::config::{Standing, majority};
use crate::replica::common::acks::reached_by;
use crate::replica::common::configs::Configs;
use crate::replica::common::peers::Peers;
use crate::types::*;
use crate::view::contact::MajorityContact;

/// The shortest time between two measurements, so that most turns of a busy node need none.
const INTERVAL_NS: u64 = 20_000_000;

#[derive(Debug, Default)]
pub(crate) struct ContactMeter {
    contact: MajorityContact,
    due_at: Time,
}

impl ContactMeter {
    pub(crate) fn contact(&self) -> MajorityContact {
        self.contact
    }

    pub(crate) fn poll<M: Memory>(&mut self, env: &Env<M>, disk: &Disk<M>, peers: &Peers) {
        if env.now() < self.due_at {
            return;
        }
        self.due_at = env.now().after(INTERVAL_NS);
        let configs = Configs::of(disk);
        let quiet_at = |voter: &Standing| match peers.with_incarnation(voter.incarnation) {
            _ if voter.incarnation == configs.own() => Time(u64::MAX),
            Some(peer) => peer.quiet_at(),
            None => Time(0),
        };
        let nodes = configs.newest().into_iter().flat_map(|c| &c.config.nodes);
        let mut times: ArrayVec<_, NODES_MAX> = nodes.filter(|n| n.voter).map(quiet_at).collect();
        if let Some(until) = reached_by(majority(times.len()), &mut times) {
            self.contact.extend(env.now(), until);
        }
    }
}
