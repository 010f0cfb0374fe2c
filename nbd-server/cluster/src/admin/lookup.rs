//! Finds the addresses of a node that the config names by host name, and connects to a node at any
//! of its addresses.
//!
//! A name is looked up again for every connection, on a thread of its own, because a lookup cannot
//! be interrupted. While DNS fails, the last known addresses are used. That is safe, because a node
//! proves its identity in the handshake.

mod choice;
mod race;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

pub use self::choice::Choice;
pub use self::race::{connect as connect_to_any, note_stall};
use crate::config::Node;
use crate::host::threads::{lock, spawn};

/// How long a connection waits for a lookup if it could use the last known addresses.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

/// The lookups of one name.
#[derive(Default)]
struct Lookups {
    is_running: bool,
    /// The last addresses that were found. Those that have failed least recently come first.
    known: Vec<IpAddr>,
    error: Option<String>,
}

impl Lookups {
    fn finish(&mut self, result: io::Result<Vec<IpAddr>>) {
        self.is_running = false;
        self.error = result.as_ref().err().map(ToString::to_string);
        if let Ok(mut found) = result {
            found.sort_by_key(|ip| self.known.iter().position(|known| known == ip));
            self.known = found;
        }
    }
}

static NAMES: Mutex<BTreeMap<String, Lookups>> = Mutex::new(BTreeMap::new());
static FINISHED: Condvar = Condvar::new();

/// Returns the node's addresses, in the order in which to try them. Blocks for at most `timeout`.
pub fn resolve(node: &Node, timeout: Duration) -> io::Result<Vec<SocketAddr>> {
    let Some(name) = &node.host_name else {
        return Ok(vec![node.address]);
    };
    let ask = |name: &str| Ok((name, 0).to_socket_addrs()?.map(|a| a.ip()).collect());
    let found = look_up(name, timeout, ask)?.into_iter();
    Ok(found.map(|ip| (ip, node.address.port()).into()).collect())
}

fn look_up(
    name: &str,
    timeout: Duration,
    ask: fn(&str) -> io::Result<Vec<IpAddr>>,
) -> io::Result<Vec<IpAddr>> {
    let mut all = lock(&NAMES);
    let lookups = all.entry(name.to_owned()).or_default();
    if !lookups.is_running {
        let name = name.to_owned();
        spawn("dns", move || {
            let result = ask(&name);
            lock(&NAMES).entry(name).or_default().finish(result);
            FINISHED.notify_all();
        })?;
        lookups.is_running = true;
    }
    let timeout = match lookups.known.is_empty() {
        true => timeout,
        false => timeout.min(REFRESH_TIMEOUT),
    };
    let waited = FINISHED.wait_timeout_while(all, timeout, |all| all[name].is_running);
    let all = waited.unwrap_or_else(PoisonError::into_inner).0;
    let Lookups { known, error, .. } = &all[name];
    if known.is_empty() {
        let why = error.as_deref().unwrap_or("DNS does not answer");
        return Err(io::Error::other(format!(
            "the name cannot be resolved ({why}); test it with getent hosts {name}"
        )));
    }
    Ok(known.clone())
}

/// Records that no connection to this address of the node came about, so that it is tried last.
pub fn note_failure(node: &Node, address: SocketAddr) {
    let mut all = lock(&NAMES);
    if let Some(lookups) = node.host_name.as_ref().and_then(|name| all.get_mut(name)) {
        lookups.known.sort_by_key(|ip| *ip == address.ip());
    }
}

/// Connects to one of the node's addresses. The lookup and the attempts may each take `timeout`.
///
/// # Errors
/// Returns the error of the lookup, or that of the first address.
pub fn connect(node: &Node, choice: &Choice, timeout: Duration) -> io::Result<TcpStream> {
    let spares = node.spare_addresses();
    let mut addresses = match resolve(node, timeout) {
        Err(_) if !spares.is_empty() => Vec::new(),
        found => found?,
    };
    addresses.extend(spares);
    race::connect(&addresses, choice, timeout)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: Duration = Duration::from_secs(30);

    #[test]
    fn a_name_is_looked_up_each_time_and_outlasts_a_failure_of_dns() {
        let (name, second) = ("moves.invalid", IpAddr::from([192, 0, 2, 2]));
        let error = look_up(name, WAIT, |_| Err(io::Error::other("no such name")));
        assert!(error.unwrap_err().to_string().contains("no such name"));
        look_up(name, WAIT, |_| Ok(vec![[192, 0, 2, 1].into()])).unwrap();
        let moved = || look_up(name, WAIT, |_| Ok(vec![[192, 0, 2, 2].into()])).unwrap();
        assert!((0..100).any(|_| moved() == [second]));
        let failed = look_up(name, WAIT, |_| Err(io::Error::other("down")));
        assert_eq!(failed.unwrap(), [second]);
        let hangs = |_: &str| loop {
            std::thread::park();
        };
        assert_eq!(look_up(name, Duration::MAX, hangs).unwrap(), [second]);
    }

    #[test]
    fn an_address_that_failed_stays_last_after_the_next_lookup() {
        let (name, mut node) = (
            "order.invalid",
            crate::fixtures::Site::new("a").node().clone(),
        );
        node.host_name = Some(name.to_owned());
        let ip = |last: u8| IpAddr::from([192, 0, 2, last]);
        let finish = |found: &[u8]| {
            let mut all = lock(&NAMES);
            let lookups = all.entry(name.to_owned()).or_default();
            lookups.finish(Ok(found.iter().copied().map(ip).collect()));
            lookups.known.clone()
        };
        finish(&[1, 2, 3]);
        note_failure(&node, (ip(1), 1).into());
        assert_eq!(finish(&[1, 2, 4]), [4, 2, 1].map(ip));
    }
}
