//! The DNS names under which an NBD client may have reached this host.
//!
//! QEMU checks the name that it dialled against the certificate, but does not send that name (no
//! SNI). So the certificate lists the host name, and the names that `/etc/hosts` and the system's
//! resolver have for the address of the connection.

use std::cell::RefCell;
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use repl_cluster::host::lossy;
use repl_cluster::host::threads::spawn;
use rustls::pki_types::DnsName;
use tokio::sync::watch;

/// The most names in a certificate.
const NAMES_MAX: usize = 64;
/// The most addresses with a cached lookup.
const LOOKUPS_MAX: usize = 16;
/// How long a lookup is cached.
const LOOKUP_LIFETIME: Duration = Duration::from_secs(60);
/// How long after the start of a lookup a handshake waits for it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
struct Lookup {
    address: IpAddr,
    began: Instant,
    /// The resolver's answer in the format of `/etc/hosts`; empty until there is one.
    answer: watch::Receiver<String>,
}

/// Recent reverse lookups. The cache keeps strangers from starting a process per connection.
#[derive(Debug, Default)]
pub(super) struct Aliases(RefCell<Vec<Lookup>>);

impl Aliases {
    /// The names of this host for a connection to `address`.
    pub(super) async fn of(&self, address: Option<IpAddr>) -> Vec<String> {
        let Some(address) = address else {
            return Vec::new();
        };
        let mut table = lossy::read("/etc/hosts").unwrap_or_default();
        if let Some(mut lookup) = self.lookup(address) {
            let left = LOOKUP_TIMEOUT.saturating_sub(lookup.began.elapsed());
            // Without an answer the certificate has the local names only.
            let _ = tokio::time::timeout(left, lookup.answer.changed()).await;
            table = format!("{table}\n{}", *lookup.answer.borrow());
        }
        let host = repl_cluster::host::name().unwrap_or_default();
        names(&host, &table, address)
    }

    fn lookup(&self, address: IpAddr) -> Option<Lookup> {
        let mut lookups = self.0.borrow_mut();
        let is_running = |lookup: &Lookup| lookup.answer.has_changed().is_ok();
        lookups.retain(|lookup| lookup.began.elapsed() < LOOKUP_LIFETIME || is_running(lookup));
        if let Some(cached) = lookups.iter().find(|lookup| lookup.address == address) {
            return Some(cached.clone());
        }
        if address.is_loopback() || lookups.len() == LOOKUPS_MAX {
            return None;
        }
        let (sender, answer) = watch::channel(String::new());
        let resolve = move || {
            let mut getent = Command::new("getent");
            getent.args(["hosts", &address.to_string()]);
            if let Ok(output) = getent.stdin(Stdio::null()).output() {
                sender.send_replace(String::from_utf8_lossy(&output.stdout).into_owned());
            }
        };
        spawn("resolver", resolve).ok()?;
        lookups.push(Lookup {
            address,
            began: Instant::now(),
            answer,
        });
        lookups.last().cloned()
    }
}

/// The host name and the names of `address` in a hosts table, each also without its domain.
fn names(host: &str, table: &str, address: IpAddr) -> Vec<String> {
    let listed = table
        .trim_start_matches('\u{feff}')
        .lines()
        .flat_map(|line| {
            let line = line.split('#').next().unwrap_or_default();
            let mut words = line.split_whitespace();
            let first = words.next().and_then(|word| word.parse::<IpAddr>().ok());
            let matches = first.is_some_and(|ip| ip.to_canonical() == address);
            words.filter(move |_| matches)
        });
    let mut names = Vec::new();
    for full in std::iter::once(host).chain(listed) {
        let full = full.trim_end_matches('.');
        for name in [full, full.split('.').next().unwrap_or_default()] {
            let name = name.to_ascii_lowercase();
            let is_new = names.len() < NAMES_MAX && !names.contains(&name);
            if is_new && DnsName::try_from(name.as_str()).is_ok() {
                names.push(name);
            }
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_valid_name_of_the_address_is_listed_once() {
        let table = "\u{feff}10.0.0.1 pbx-a.example.org. PBX-A # old\r\n10.0.0.2 pbx-b\n\
                     # 10.0.0.1 gone\n\n::ffff:10.0.0.1\tbackup m\u{fc}ll\n";
        let found = names("host", table, "10.0.0.1".parse().unwrap());
        assert_eq!(found, ["host", "pbx-a.example.org", "pbx-a", "backup"]);
    }

    #[test]
    fn a_blocklist_in_the_hosts_file_does_not_overflow_the_certificate() {
        let table: String = (0..1000).map(|n| format!("127.0.0.1 ad{n}\n")).collect();
        let found = names("host", &table, "127.0.0.1".parse().unwrap());
        assert_eq!(found.len(), NAMES_MAX);
    }
}
