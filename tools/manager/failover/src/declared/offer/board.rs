//! The state that the main loop shares with the offer's thread.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::thread::Thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use repl_base::system::mutex::lock;
use repl_cluster::admin::{Code, Problem};
use repl_cluster::manager::admin::offer::{OfferReport, Task};
use repl_cluster::manager::admin::placement::Route;
use repl_cluster::manager::admin::service::{Phase, ServiceReport};
use repl_cluster::manager::config::service::ServiceConfig;

/// The parts of a host's report that concern the offer.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Host {
    pub(super) runs: bool,
    /// Whether the service has finished its start, works, and is on the phones' network.
    pub(super) serves: bool,
    /// Whether the last count has found no call.
    pub(super) is_idle: bool,
    /// Whether the service was audited since its start, and has no finding and no impairment.
    pub(super) is_sound: bool,
    is_cut_off: bool,
    lost_networks: Vec<String>,
    /// `None` while the host runs without `[service]`.
    pub(super) offer: Option<OfferReport>,
}

impl Host {
    pub(super) fn of(report: &ServiceReport) -> Self {
        let is_cut_off = report.fitness.gateway.is_cut_off();
        let lost = report.networks.iter().filter(|(_, own)| own.is_lost());
        Self {
            runs: report.phase == Phase::Running,
            serves: report.works()
                && !(is_cut_off || report.is_silenced || report.causes().is_still_starting)
                && report.route() != Some(Route::Elsewhere),
            is_idle: report.calls.iter().any(|count| count.result == Ok(0)),
            is_sound: report.is_audited && report.audit.is_empty() && report.impairment.is_none(),
            is_cut_off: is_cut_off || report.obstacle.is_some(),
            lost_networks: lost.map(|(name, _)| name.clone()).collect(),
            offer: report.offer.clone(),
        }
    }

    /// Whether `ip` is a virtual address in a network that the host reaches. A lost network has a
    /// finding of its own, and must not look like a firewall.
    pub(super) fn is_attached(&self, declared: &ServiceConfig, ip: IpAddr) -> bool {
        let mut others = declared.other_networks().into_iter();
        declared.addresses.iter().any(|address| address.ip == ip)
            && !self.is_cut_off
            && !others.any(|own| own.contains(ip) && self.lost_networks.contains(&own.name))
    }
}

/// The thread's input.
#[derive(Clone, Default)]
pub(super) struct Situation {
    pub(super) own: Host,
    /// Counts the changes of `own.serves`. A look that spans one is void.
    pub(super) interruptions: u64,
    pub(super) peers: BTreeMap<String, Host>,
    pub(super) task: Option<Task>,
}

impl Situation {
    /// Whether another host can send a knock to this virtual address.
    pub(super) fn can_knock(&self, declared: &ServiceConfig, ip: IpAddr) -> bool {
        let can_send = |peer: &Host| peer.offer.is_some() && peer.is_attached(declared, ip);
        self.own.is_attached(declared, ip) && self.peers.values().any(can_send)
    }
}

#[derive(Default)]
pub(super) struct Board {
    pub(super) situation: Situation,
    pub(super) report: OfferReport,
    pub(super) turn_began: Option<Instant>,
}

/// The thread's access to the board.
pub(super) struct Link {
    pub(super) board: Arc<Mutex<Board>>,
    pub(super) main_loop: Thread,
}

impl Link {
    pub(super) fn situation(&self) -> Situation {
        lock(&self.board).situation.clone()
    }

    pub(super) fn post(&self, change: impl FnOnce(&mut OfferReport, &Situation)) {
        let board = &mut *lock(&self.board);
        let old = board.report.clone();
        change(&mut board.report, &board.situation);
        if board.report != old {
            self.main_loop.unpark();
        }
    }
}

pub(super) fn notice(text: impl Into<String>) -> Problem {
    Problem::notice(Code::NotCompared, text)
}

pub(super) fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
