//! Checks that the right node answers at each peer's address.
//!
//! The probe is a [`Query::Check`]. The peer replies with its identity and config
//! digest, but does not treat the probe as a connection, so an established connection is not
//! disturbed.
//!
//! A second probe is padded to a full packet. If only that probe gets no reply, the network's MTU
//! is smaller than the MTU of this host's interface.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use nix::sys::socket::{setsockopt, sockopt};
use repl_base::nodes::on_disk;
use repl_base::nodes::queries::{ask_each, is_connected};
use repl_base::ui::explain::Code;
use repl_base::ui::status::bytes;
use repl_cluster::admin::Problem;
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::hello::{self, Query};
use repl_cluster::admin::last_host::LastHost;
use repl_cluster::admin::next_steps::hello_error;
use repl_cluster::admin::remote::{GreetError, exchange, greet, least_timeout, unreachable};
use repl_cluster::admin::{Membership, PeerStatus, Severity, Status, feed};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::net::packet_bytes;
use replicator::wire::hello::Hello;
use replicator::wire::numbers::NodeList;
use socket2::{Domain, Socket, Type};

use crate::host::{Host, Outcome, is_data_node};

/// How long a peer may take to accept the connection, and to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Common MTUs in bytes: Ethernet, Ethernet in a tunnel, and the minimum for IPv6.
const USUAL_PACKETS: [u32; 3] = [1500, 1400, 1280];

pub(super) fn check(host: &Host<'_>) -> Vec<Outcome> {
    let (config, node) = (host.config, host.node);
    // The later observers' replies are gathered meanwhile, because that waits for dead peers too.
    std::thread::scope(|scope| {
        let replies = scope.spawn(|| repl_pacemaker::reporter::ask_all(config, node));
        let outcomes = probe_all(config, node, host.is_running);
        if let Ok(replies) = replies.join() {
            host.replies.get_or_init(|| replies);
        }
        outcomes
    })
}

fn probe_all(config: &Config, node: &Node, running: bool) -> Vec<Outcome> {
    let status = running.then(|| status_of(node).ok()).flatten();
    let is_linked = |name: &str| status.as_ref().is_some_and(|s| is_connected(s, name));
    let others = config.nodes.iter().filter(|other| other.name != node.name);
    let lines = ask_each(others, |other| {
        let paths = Vec::from_iter(other.addresses().map(|address| other.only_at(address)));
        let probes = ask_each(&paths, |path| probe_peer(config, node, path));
        describe(node, &paths, &probes, running && !is_linked(&other.name))
    });
    lines.into_iter().flatten().collect()
}

type Probe = Result<(), Problem>;

/// Returns an outcome for each of the `paths` to one peer. A fault of the peer itself appears once.
fn describe(me: &Node, paths: &[Node], probes: &[Probe], lacks_link: bool) -> Vec<Outcome> {
    let is_silent = |probe: &Probe| probe.as_ref().is_err_and(|p| p.code == Code::Unreachable);
    let line = |(at, (path, probe)): (usize, (&Node, &Probe))| {
        let about = |text: &str| format!("{} ({}): {text}", path.name, path.endpoint());
        let is_repeated = probes[..at].contains(probe);
        let mut problem = match probe {
            Err(_) if is_silent(probe) && !probes.iter().all(is_silent) => {
                if !is_data_node(me) {
                    let text = "does not answer, but a witness needs only one of its addresses";
                    return Some(Ok(about(text)));
                }
                let remedy = "check this network and the firewall, or run replctl adjust there if \
                              the address is new";
                Problem::warning(Code::Unreachable, "only another of its addresses answers")
                    .fix(remedy)
            }
            Err(own) if !is_repeated || is_silent(probe) || own.code == Code::LostPackets => {
                own.clone()
            }
            Ok(()) if !lacks_link => {
                return Some(Ok(about("answers, with the same nodes and addresses")));
            }
            Ok(()) if !is_repeated => {
                let seen = "answers, but this node is not connected to it";
                Problem::warning(Code::NotConnected, seen).fix("see replctl status")
            }
            _ => return None,
        };
        problem.text = about(&problem.text);
        Some(Err(problem))
    };
    let all = paths.iter().zip(probes).enumerate();
    all.filter_map(line).collect()
}

/// Checks the addresses on which this node will listen. Call this only while `repld` is stopped.
pub(super) fn own_addresses(&Host { node, .. }: &Host<'_>) -> Vec<Outcome> {
    let addresses = [
        Some(("address", node.address)),
        node.nbd_listen.map(|a| ("nbd_listen", a)),
        node.metrics_address().map(|a| ("[metrics] listen", a)),
    ];
    let addresses = addresses.into_iter().flatten();
    let check = |(key, address)| match node.starts_without(address) {
        true => own(key, address, Severity::Degraded),
        false => own(key, address, Severity::Down),
    };
    let needed = addresses.map(check);
    // `repld` starts without a spare address.
    let spares = node.spare_addresses().iter();
    let spares = spares.map(|address| own("spare_addresses", *address, Severity::Degraded));
    needed.chain(spares).collect()
}

/// Checks that an address belongs to this host and is free.
fn own(key: &str, address: SocketAddr, severity: Severity) -> Outcome {
    // This does not listen, so a `repld` that starts meanwhile can still bind to the address.
    let Err(error) = repl_cluster::host::net::bind(address) else {
        return Ok(format!("{key} {address} belongs to this host and is free"));
    };
    let bad = |why: &str| {
        Problem::new(
            Code::BadAddress,
            severity,
            format!("{key} {address}: {why}"),
        )
    };
    Err(match error.kind() {
        io::ErrorKind::AddrInUse => {
            bad("another program listens on it").fix("stop it, or use another port")
        }
        io::ErrorKind::AddrNotAvailable => {
            bad("this host does not have that address").fix("correct the config or --node")
        }
        _ => bad(&error.to_string()),
    })
}

/// Probes a peer that has one address.
fn probe_peer(config: &Config, node: &Node, other: &Node) -> Probe {
    // Without a node list, any difference between the configs is reported.
    let hello = |from, to| Hello {
        nodes: NodeList::default(),
        ..hello::between(config, from, to)
    };
    let probe = Query::Check.mark(hello(&node.name, &other.name));
    let timeout = TIMEOUT.max(least_timeout(config, node, other));
    let small = greet(config, node, other, &probe, timeout);
    let (stream, answer) = small.map_err(|error| match error {
        GreetError::Socket(error) => {
            Problem::failure(Code::Unreachable, unreachable(&error, other, timeout))
        }
        GreetError::Refused(why) => Problem::failure(Code::Refused, why),
    })?;
    let address = stream.socket().peer_addr().unwrap_or(other.address);
    drop(stream);
    let refused = |error| Problem::failure(Code::Refused, hello_error(&error));
    let refusal = Query::Check.obstacle(&answer);
    let answer = Hello {
        to: probe.from,
        nodes: NodeList::default(),
        refusal: None,
        ..answer
    };
    answer
        // Accept any feature level here. If the resource needs a higher one, the peer's refusal
        // reports that.
        .check(&Hello {
            level: 0,
            ..hello(&other.name, &node.name)
        })
        .map_err(refused)?;
    if let Some(text) = refusal {
        let text = format!("answers, but refuses the connection: {text}");
        return Err(Problem::warning(Code::Refused, text));
    }
    let ask = || feed::status(&mut Client::query_remote(config, node, other)?);
    let reply = LazyCell::new(ask);
    let problem = (is_data_node(node) && is_data_node(other))
        .then(|| other_volumes(config, node, reply.as_ref().ok()?))
        .flatten()
        // A status needs large packets, so their loss explains why there is none.
        .or_else(|| lost_packets(address, &probe.encode(), timeout))
        .or_else(|| match &*reply {
            Ok(status) => disagreement(config, node, other, status),
            Err(silence) => Some(Problem::unchecked("its volumes and settings", &silence.why)),
        });
    problem.map_or(Ok(()), Err)
}

/// Reports that the two nodes were created with different volumes, which blocks the first
/// promotion.
///
/// After that promotion the log defines the volumes, and the config files no longer do.
fn other_volumes(config: &Config, node: &Node, status: &Status) -> Option<Problem> {
    if status.epoch > 0 {
        return None;
    }
    let own = on_disk::volumes(config, node);
    let own = own.iter().map(|(_, v)| (v.name.as_str(), v.bytes));
    let theirs = status.volumes.iter().map(|v| (v.name.as_str(), v.size));
    difference(&own.collect(), &theirs.collect())
}

/// Describes the difference between two sets of volumes, given as sizes by name.
fn difference(own: &BTreeMap<&str, u64>, theirs: &BTreeMap<&str, u64>) -> Option<Problem> {
    let texts = |size_text: fn(u64) -> String| {
        [own, theirs].map(|volumes| {
            let line = |(name, size): (&&str, &u64)| format!("{name} of {}", size_text(*size));
            Vec::from_iter(volumes.iter().map(line)).join(", ")
        })
    };
    (own != theirs).then(|| {
        let [own, theirs] = match texts(bytes) {
            // Rounding can hide the difference.
            [own, theirs] if own == theirs => texts(|size| format!("{size} bytes")),
            rounded => rounded,
        };
        let seen = format!("its volumes ({theirs}) differ from this node's ({own})");
        let remedy = "copy one config file to all nodes. On each node whose file changed, stop \
                      repld and run `replctl create --wipe`, which destroys the contents of the \
                      stores in that file";
        Problem::failure(Code::OtherVolumes, seen).fix(remedy)
    })
}

/// Compares the peer's status with this host's data directory and config.
fn disagreement(config: &Config, node: &Node, other: &Node, status: &Status) -> Option<Problem> {
    let is_member =
        |peer: &PeerStatus| peer.name == node.name && peer.membership == Some(Membership::Member);
    // Another account may not be able to see the file.
    let is_missing = || matches!(node.meta_path().try_exists(), Ok(false));
    if status.epoch > 0 && status.peers.iter().any(is_member) && is_missing() {
        let (name, dir) = (&node.name, node.data_dir.display());
        let seen = format!("it knows {name} as a member, but {dir} here has no metadata");
        let remedy = format!(
            "mount its disk. If the disk is lost, run replctl create here, start repld, and run \
             replctl replace {name} on the Primary"
        );
        return Some(Problem::warning(Code::NotMounted, seen).fix(remedy));
    }
    // A status shows only these two settings of `[policy]`.
    let differs = |key: &str, theirs: String, ours: String| {
        (theirs != ours).then(|| {
            let seen = format!(
                "it runs with {key} = {theirs}, but {} here has {ours}",
                config.file.display()
            );
            let remedy = "run replctl adjust --all on the host with the right file";
            Problem::warning(Code::OtherSettings, seen).fix(remedy)
        })
    };
    let (theirs, ours) = (status.limits.lease_ms, config.policy.lease_ms);
    // A witness learns a longer lease from the Primary's heartbeats.
    let shorter = if theirs < ours { other } else { node };
    let lease = differs("lease_ms", theirs.to_string(), ours.to_string());
    let theirs = LastHost::of(status).is_some_and(|last| last.is_wanted);
    let alone = differs(
        "continue_alone",
        theirs.to_string(),
        config.continues_alone.to_string(),
    );
    let are_hosts = is_data_node(node) && is_data_node(other);
    lease
        .filter(|_| is_data_node(shorter))
        .or(alone.filter(|_| are_hosts))
}

/// Returns a problem if full-size packets are lost on the way to `address`.
fn lost_packets(address: SocketAddr, probe: &[u8], timeout: Duration) -> Option<Problem> {
    // Sends the probe, padded to a full packet. Returns the packet size if no reply arrives.
    let lost = |mut stream: TcpStream, timeout| {
        let (packet, held) = packet_bytes(&stream).ok()?;
        let mut padded = probe.to_vec();
        padded.resize(probe.len().max(held), 0);
        let error = exchange(&mut stream, &padded, timeout).err()?;
        let silent = [io::ErrorKind::TimedOut, io::ErrorKind::WouldBlock];
        silent.contains(&error.kind()).then_some(packet)
    };
    let began = Instant::now();
    let stream = TcpStream::connect_timeout(&address, timeout).ok()?;
    let shorter_timeout = TIMEOUT / 3 + began.elapsed();
    let lost_bytes = lost(stream, timeout)?;
    let mut smaller = USUAL_PACKETS
        .into_iter()
        .filter(|bytes| *bytes < lost_bytes);
    let arrives = smaller.find(|bytes| {
        let stream = connect_with(address, *bytes);
        stream.is_ok_and(|stream| lost(stream, shorter_timeout).is_none())
    });
    // A slow or lossy network also fails a single probe now and then.
    lost(
        TcpStream::connect_timeout(&address, timeout).ok()?,
        shorter_timeout,
    )?;
    let (others, remedy) = match arrives {
        Some(bytes) => (
            format!("packets of {bytes} bytes"),
            format!("set the MTU of this host's interface to {bytes}"),
        ),
        None => (
            "small ones".into(),
            "lower the MTU of this host's interface".into(),
        ),
    };
    let seen = format!(
        "answers, but packets of {lost_bytes} bytes do not arrive there, while {others} do"
    );
    let remedy = format!("{remedy}, or correct the switch, VLAN or tunnel between the hosts");
    Some(Problem::warning(Code::LostPackets, seen).fix(remedy))
}

/// Connects with packets of at most `packet_bytes`, headers included.
fn connect_with(address: SocketAddr, packet_bytes: u32) -> io::Result<TcpStream> {
    let header_bytes = if address.is_ipv4() { 40 } else { 60 };
    let fd = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    setsockopt(&fd, sockopt::TcpMaxSeg, &(packet_bytes - header_bytes))?;
    // The send time-out also limits `connect`.
    fd.set_write_timeout(Some(TIMEOUT))?;
    fd.connect(&address.into())?;
    Ok(TcpStream::from(fd))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use repl_cluster::host::net;

    use repl_testing::assert_contains;

    #[test]
    fn checking_an_address_does_not_block_a_starting_daemon() {
        for host in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(free) = TcpListener::bind(host) else {
                // This host has no IPv6.
                continue;
            };
            let address = free.local_addr().expect("an address");
            drop(free);
            let bound = net::bind(address).expect("it is free");
            let listens = TcpListener::bind(address).expect("the check does not block a listener");
            drop(bound);
            assert!(net::bind(address).is_err(), "the address has a listener");
            drop(listens);
        }
    }

    #[test]
    fn volumes_that_differ_by_one_block_are_reported_with_sizes_that_differ() {
        let difference =
            |name, bytes| super::difference(&[("db", 8 << 30)].into(), &[(name, bytes)].into());
        assert_eq!(difference("db", 8 << 30), None);
        assert!(difference("rec", 8 << 30).is_some());
        let text = difference("db", 4 << 30).unwrap().text;
        assert_contains(&text, &["(db of 4 GiB)", "(db of 8 GiB)"]);
        let text = difference("db", (8 << 30) - 4096).unwrap().text;
        assert_contains(&text, &["(db of 8589930496 bytes)"]);
    }
}
