//! The parameters of a run with a service.

use std::time::Duration;

use supervisor::{Kind, Settings};

use crate::rng::Rng;
use crate::world::{MS, Options, SECOND, US};

pub(super) const HOSTS: [&str; 3] = ["ann", "bob", "cat"];
/// The networks beside that of the phones. The first has a gateway, and the second only a link.
pub(super) const NETWORKS: [&str; 2] = ["trunk", "office"];
pub(super) const VOLUME: &str = "v0";
pub(super) const VOLUME_BLOCKS: u64 = 8;
pub(super) const STOP_TIMEOUT_NS: u64 = 60 * SECOND;

/// The NBD client of the service's device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Client {
    /// Presents its claim again after the end of a connection.
    Kernel,
    /// Has a claim, and fails with its connection.
    Nbdfuse,
    /// Belongs to a resource without write leases, and fails with its connection.
    Plain,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    /// The number of data nodes. Two of them have a witness.
    pub(super) hosts: usize,
    pub(super) kind: Kind,
    pub(super) client: Client,
    lease_ms: u32,
    pub(super) start_delay_ns: u64,
    pub(super) has_probe: bool,
    pub(super) has_gateway: bool,
    pub(super) has_provider: bool,
    /// The limit of the wait for the calls, before a move to a host with more networks.
    pub(super) network_move_wait_ns: Option<u64>,
    /// The share of a supervisor's events that are lost or late. The site chooses it.
    pub(super) bad_events_percent: u64,
    continues_alone: bool,
    prefer: Option<usize>,
}

impl Setup {
    /// Returns a setup with the settings that `replctl protect` writes.
    pub(super) fn protected(rng: &mut Rng) -> Self {
        let hosts = rng.pick(&[2, 2, 3]);
        Self {
            hosts,
            kind: Kind::Declared,
            client: Client::Kernel,
            lease_ms: 4500,
            start_delay_ns: 0,
            has_probe: true,
            has_gateway: rng.chance(70),
            has_provider: false,
            network_move_wait_ns: None,
            continues_alone: hosts == 2 && rng.chance(60),
            prefer: rng.chance(30).then(|| rng.index(hosts)),
            bad_events_percent: 0,
        }
    }

    pub(super) fn random(rng: &mut Rng) -> Self {
        let (kind, start_delay_ms) = match rng.below(10) {
            // A unit is never killed, so the delay has to cover its stop.
            0 => (Kind::Unit, 2000),
            1 => (Kind::Command, rng.pick(&[0, 500])),
            _ => (Kind::Declared, 0),
        };
        Self {
            kind,
            client: rng.pick(&[
                Client::Kernel,
                Client::Kernel,
                Client::Nbdfuse,
                Client::Plain,
            ]),
            lease_ms: rng.pick(&[1500, 3000, 4500, 4500]),
            start_delay_ns: start_delay_ms * MS,
            has_probe: kind == Kind::Declared && rng.chance(85),
            ..Self::protected(rng)
        }
    }

    pub(super) fn is_declared(self) -> bool {
        self.kind == Kind::Declared
    }

    pub(super) fn lease_ns(self) -> u64 {
        u64::from(self.lease_ms) * MS
    }

    /// Returns the longest time between two steps of a host. A deadline can be that late.
    pub(super) fn tick_ns(self) -> u64 {
        self.lease_ns() / 40
    }

    pub(super) fn options(self, rng: &mut Rng) -> Options {
        Options {
            nodes: self.hosts,
            witnesses: 3 - self.hosts,
            lease_ms: self.lease_ms,
            drop_after_ms: 3000,
            continues_alone: self.continues_alone,
            volumes: vec![VOLUME_BLOCKS],
            disk_ns: rng.between(50, 4000) * US,
            net_ns: rng.between(20, 3000) * US,
            drift_ppm: 4000,
            shuffled_numbers: false,
            ..Options::default()
        }
    }

    pub(super) fn settings(self, host: usize) -> Settings {
        Settings {
            name: HOSTS[host].to_owned(),
            kind: self.kind,
            lease: Duration::from_nanos(self.lease_ns()),
            start_delay: Duration::from_nanos(self.start_delay_ns),
            stop_timeout: Duration::from_nanos(STOP_TIMEOUT_NS),
            prefer: self.prefer.map(|host| HOSTS[host].to_owned()),
            has_provider: self.has_provider,
        }
    }
}

pub(super) fn host_named(name: &str) -> usize {
    HOSTS
        .iter()
        .position(|host| *host == name)
        .expect("the name of a host")
}
