//! Watches a connection for signs of a bad path, and then compares the paths with bursts.
//!
//! Only the sender sees lost packets, and only the receiver sees damage. So both nodes watch, and
//! each passes its doubts on with its bursts.

use std::net::{IpAddr, SocketAddr};

use repl_cluster::admin::paths::is_named;
use repl_cluster::host::alarms::alarm;
use repl_cluster::host::ticks::tick;
use tokio::sync::mpsc;

use super::bursts::Opening;
use super::link::{Damage, Ends};
use super::paths::Doubt;
use super::quality::{Burst, CONFIRM_PAUSE};
use super::traffic::Traffic;
use super::*;

/// The pause between two looks at the connection's counters.
const PERIOD: Duration = Duration::from_millis(2500);
/// How many failed checksums are reported to the peer, and for how long. Two make a sign.
const REPORTS_MAX: usize = 2;
const REPORT_FOR: Duration = Duration::from_secs(90);

impl Peers {
    /// Returns the path of a connection in which the peer has this IP address.
    fn path_to(&self, peer: usize, ip: IpAddr) -> Option<SocketAddr> {
        let config = self.cx.config();
        let node = &config.nodes[peer];
        let is_first = is_named(node.address) || !self.has_spare_paths(peer);
        let known = node.addresses().find(|at| at.ip().to_canonical() == ip);
        known.or(is_first.then_some(node.address))
    }

    fn path_in_use(&self, peer: usize) -> Option<SocketAddr> {
        let link = &self.links[peer];
        let dialled = link.route.get().map(|route| route.address);
        let path = dialled.or_else(|| self.path_to(peer, link.ends.get()?.peer));
        path.filter(|_| link.up.get())
    }

    /// Lets bursts test the paths, until the peer turns out to have none. A witness gets no data,
    /// so the speed of its path does not matter.
    pub(super) fn expect_bursts(&self, peer: usize) {
        let config = self.cx.config();
        let has_bursts = [self.cx.me, peer].iter().all(|&node| {
            let node = &config.nodes[node];
            node.role == NodeRole::Data && !node.address.ip().is_loopback()
        });
        self.links[peer]
            .paths
            .borrow_mut()
            .expect_bursts(has_bursts);
    }

    /// Records it if damaged data has ended the latest connection.
    pub(super) fn collect_damage(&self, peer: usize) {
        if self.cx.data.damage.take(peer)
            && let Some(ends) = self.links[peer].ends.get()
        {
            let name = self.name_at(peer);
            tracing::warn!("data from {name} at {} has arrived damaged", ends.peer);
            self.note_damage(peer, ends);
        }
    }

    /// Records a failed checksum, also for the next report to the peer.
    pub(super) fn note_damage(&self, peer: usize, ends: Ends) {
        let mut found = self.links[peer].found_damage.borrow_mut();
        let (at, id) = (ends.own, fastrand::u32(..));
        found.insert(0, (Damage { at, id }, Instant::now()));
        found.truncate(REPORTS_MAX);
        self.blame(peer, ends.peer);
    }

    pub(super) fn note_reported_damage(&self, peer: usize, all: Vec<Damage>) {
        let known = self.links[peer].reported_damage.replace(all.clone());
        for damage in all.iter().filter(|damage| !known.contains(damage)) {
            self.blame(peer, damage.at);
        }
    }

    fn blame(&self, peer: usize, ip: IpAddr) {
        if let Some(address) = self.path_to(peer, ip) {
            let mut paths = self.links[peer].paths.borrow_mut();
            paths.note_damage(address, Instant::now());
            self.links[peer].damaged.notify_one();
        }
    }
}

/// Looks at the connection to a peer periodically, and sends the bursts that are due.
pub(super) async fn watch(peers: Rc<Peers>, peer: usize) {
    let (link, mut announced) = (&peers.links[peer], Vec::new());
    peers.expect_bursts(peer);
    let mut has_compared = false;
    loop {
        let (before, began) = (link.counters(), Instant::now());
        let pause = if has_compared {
            alarm(began + CONFIRM_PAUSE)
        } else {
            tick(PERIOD)
        };
        tokio::select! {
            () = pause => {}
            () = link.damaged.notified() => {}
        }
        let (now, span, current) = (Instant::now(), began.elapsed(), peers.path_in_use(peer));
        let grown = before.and_then(|before| link.grown_since(before));
        let traffic = grown.map(|grown| Traffic { grown, span });
        let is_copy = traffic.is_some_and(|traffic| traffic.is_copy());
        let is_due = {
            let mut paths = link.paths.borrow_mut();
            // A bad path can also end a connection, and its counters with it.
            if traffic.map_or(before.is_some(), |traffic| traffic.raises_doubt()) {
                paths.doubt(Doubt::Weak);
            }
            if let Some(address) = current.filter(|_| !is_copy) {
                paths.check_delay(address);
            }
            paths.expire_signs(now);
            paths.begin_bursts(current, peers.dials(peer), now)
        };
        has_compared = is_due && link.wanted.get() && !peers.cx.is_stopping();
        if has_compared {
            compare(&peers, peer, current, is_copy).await;
        }
        let config = peers.cx.config();
        let sign = |address| Some((address, link.paths.borrow().sign(address)?));
        let signs = Vec::from_iter(config.nodes[peer].addresses().filter_map(sign));
        if signs != announced {
            let name = &config.nodes[peer].name;
            for (address, sign) in signs.iter().filter(|sign| !announced.contains(*sign)) {
                let words = sign.state().words();
                tracing::warn!("the path to {name} at {address} is bad: {words}");
            }
            announced = signs;
            peers.cx.changes.announce();
            // The choice of a path follows each test.
            link.test_wanted.notify_one();
        }
    }
}

/// Sends a burst on each path at the same time, so that a busy peer delays all of them.
async fn compare(peers: &Rc<Peers>, peer: usize, current: Option<SocketAddr>, is_copy: bool) {
    let (link, config, now) = (&peers.links[peer], peers.cx.config(), Instant::now());
    link.found_damage
        .borrow_mut()
        .retain(|(_, at)| now < *at + REPORT_FOR);
    let opening = Opening {
        doubt: link.paths.borrow().concerns_peer(current, now),
        damage: Vec::from_iter(link.found_damage.borrow().iter().map(|(damage, _)| *damage)),
    };
    let (mut round, (sender, mut results)) = (Vec::new(), mpsc::unbounded_channel());
    let node = &config.nodes[peer];
    let is_path = |address: &SocketAddr| peers.has_spare_paths(peer) || *address == node.address;
    for address in node.addresses().filter(is_path) {
        let is_in_use = current == Some(address);
        if is_in_use && is_copy {
            round.push((address, Burst::Needless));
        } else if is_in_use || !link.paths.borrow().is_out(address) {
            let (peers, sender, opening) = (Rc::clone(peers), sender.clone(), opening.clone());
            runtime::spawn(async move {
                // The receiver ends only with the runtime.
                let _ = sender.send((address, peers.burst(peer, address, &opening).await));
            });
        }
    }
    drop(sender);
    while let Some(result) = results.recv().await {
        round.push(result);
    }
    let grades = link
        .paths
        .borrow_mut()
        .record_bursts(&round, current, Instant::now());
    tracing::debug!("bursts to {}: {grades:?} from {round:?}", node.name);
}
