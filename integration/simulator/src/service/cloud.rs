//! A provider that routes one address to the host of its last request, and the hosts' calls to it.

use supervisor::{Call, Owner, Reply};

use super::host::{Host, nanos};
use crate::rng::Rng;
use crate::world::{Cluster, MS, SECOND};

/// A run of the provider's program. It ends with its supervisor.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) call: Call,
    pub(crate) began: u64,
    /// The reply and its time, once the request is sent.
    result: Option<(u64, Reply)>,
}

impl Program {
    pub(super) fn start(call: Call, now: u64) -> Self {
        Self {
            call,
            began: now,
            result: None,
        }
    }

    /// Returns the reply, if the program has ended.
    pub(super) fn reply(&self, now: u64) -> Option<Reply> {
        self.result
            .clone()
            .filter(|(at, _)| now >= *at)
            .map(|(_, reply)| reply)
    }
}

/// The provider. Each fault has the virtual time until which it lasts.
pub(super) struct Cloud {
    pub(super) owner: Option<usize>,
    /// The time and the host of each request that is still to be carried out.
    pub(super) pending: Vec<(u64, usize)>,
    pub(super) slow: u64,
    pub(super) throttles: u64,
    pub(super) down: u64,
    /// The provider refuses the host's credentials.
    pub(super) refuses: [u64; 3],
    /// The provider keeps the host's requests until then.
    pub(super) holds: [u64; 3],
    rng: Rng,
}

impl Cloud {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            owner: None,
            pending: Vec::new(),
            slow: 0,
            throttles: 0,
            down: 0,
            refuses: [0; 3],
            holds: [0; 3],
            rng: Rng::stream(seed, "cloud"),
        }
    }

    /// Returns whether each call of the host fails.
    pub(super) fn is_closed_to(&self, host: &Host, now: u64) -> bool {
        let troubles = &host.cx.troubles;
        now < self
            .down
            .max(self.refuses[host.cx.me])
            .max(troubles.no_gateway)
            .max(troubles.no_carrier)
    }

    /// Returns whether each call of the host succeeds quickly.
    pub(super) fn serves(&self, host: &Host, now: u64) -> bool {
        !self.is_closed_to(host, now)
            && now >= self.slow.max(self.throttles).max(self.holds[host.cx.me])
    }

    /// Carries out the requests that are due, and receives the new ones.
    pub(super) fn advance(&mut self, c: &Cluster, hosts: &mut [Host]) {
        for (_, host) in self.pending.extract_if(.., |(at, _)| c.now >= *at) {
            c.trace(|| format!("host {host} gets the provider's address"));
            self.owner = Some(host);
        }
        for host in hosts
            .iter_mut()
            .filter(|host| c.now >= host.cx.troubles.stunned)
        {
            let (me, is_closed) = (host.cx.me, self.is_closed_to(host, c.now));
            let program = host
                .driver
                .as_mut()
                .and_then(|driver| driver.program.as_mut());
            if let Some(program) = program.filter(|program| program.result.is_none()) {
                program.result = Some(self.receive(program.call, me, is_closed, c.now));
            }
        }
    }

    fn receive(&mut self, call: Call, me: usize, is_closed: bool, now: u64) -> (u64, Reply) {
        let failed = |why: &str| Reply::Failed(why.to_owned());
        let timeout = (now + nanos(call.timeout()), failed("no result"));
        let longest_ns = if now < self.slow { 40 * SECOND } else { SECOND };
        let at = now + self.rng.between(100 * MS, longest_ns);
        let reply = match (call, self.owner) {
            _ if is_closed && self.rng.chance(30) => {
                return (now + 20 * SECOND, failed("no connection"));
            }
            _ if is_closed => failed("refused"),
            _ if now < self.throttles && self.rng.chance(60) => failed("throttled"),
            (Call::Take, _) => {
                // An accepted request takes effect later, also if its program is killed.
                self.pending
                    .push((self.holds[me].max(at + self.rng.below(4 * SECOND)), me));
                Reply::Accepted
            }
            (_, Some(owner)) if owner == me => Reply::Owner(Owner::Here),
            (_, Some(_)) => Reply::Owner(Owner::Other),
            (_, None) => Reply::Owner(Owner::Nobody),
        };
        if at < timeout.0 { (at, reply) } else { timeout }
    }
}
