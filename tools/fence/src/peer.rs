//! `repl-fence fence-peer`: a DRBD-style fence-peer handler, for sites whose scripts call one.
//!
//! DRBD's environment variables name the peer, and the result is one of DRBD's exit codes.
//!
//! Callers trust the exit code, so each is returned only for a verified state. That includes 5,
//! "peer unreachable", which is a guess in DRBD. Here it means that a majority has fenced the peer
//! and the peer's lease has expired. An unverified result exits with 1, which is not a handler
//! code, so the caller stays suspended.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::nodes::in_use::{self, Renamed};
use repl_base::system::host::host_name;
use repl_cluster::admin::{Connection, DiskState, PeerStatus, Role, Status};
use repl_cluster::config::{Config, DEFAULT_FILE, Node};

use super::{fence, status};

/// The wait, in leases, for a hung peer to show as disconnected. `repld` closes a silent connection
/// after three leases; the fourth is a margin.
const SILENCE_LEASES: u32 = 4;
/// The interval between status requests.
const PAUSE: Duration = Duration::from_millis(50);

/// The exit codes of a DRBD fence-peer handler.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Answer {
    /// The peer's data is inconsistent, so it cannot be promoted.
    Inconsistent = 3,
    /// The peer is fenced and connected.
    Outdated = 4,
    /// The peer is unreachable, and a majority has fenced it.
    NotReached = 5,
    /// The peer is a live Primary, so this node must not be promoted.
    IsPrimary = 6,
}

impl Answer {
    fn text(self) -> &'static str {
        match self {
            Self::Inconsistent => "its data is inconsistent: it cannot be promoted",
            Self::Outdated => "it is fenced, and cannot be promoted until it is unfenced",
            Self::NotReached => "it is unreachable, but is fenced and cannot commit writes",
            Self::IsPrimary => "it is Primary and is serving: do not promote this node",
        }
    }
}

/// The peer as DRBD's environment identifies it: by name or by node number.
#[derive(Debug, PartialEq, Eq)]
enum PeerName {
    Is(String),
    Number(usize),
}

/// Looks up the environment variables that DRBD passes to a handler.
struct HandlerEnv<'a>(&'a dyn Fn(&str) -> Option<String>);

impl HandlerEnv<'_> {
    fn resource(&self) -> Option<String> {
        (self.0)("DRBD_RESOURCE").filter(|name| !name.is_empty())
    }

    /// Returns the peer. DRBD 9 passes a node number, with a variable for its name; older versions
    /// pass only a name.
    fn peer(&self) -> Result<PeerName, Failure> {
        if let Some(number) = (self.0)("DRBD_PEER_NODE_ID") {
            if let Some(name) = (self.0)(&format!("DRBD_NODE_ID_{number}")) {
                return Ok(PeerName::Is(name));
            }
            if let Ok(number) = number.parse() {
                return Ok(PeerName::Number(number));
            }
        }
        let name = (self.0)("DRBD_PEER").or_else(|| (self.0)("DRBD_PEERS"));
        match name {
            Some(name) if !name.is_empty() && !name.contains(' ') => Ok(PeerName::Is(name)),
            _ => Err(usage!(
                "fence-peer is a DRBD-style handler and needs DRBD_PEER, or DRBD_PEER_NODE_ID \
                 with DRBD_NODE_ID_n, in the environment; to fence a node by hand, run repl-fence \
                 fence NODE"
            )),
        }
    }
}

/// Returns the config file of `DRBD_RESOURCE` if it exists and `named` is the default; otherwise
/// `named`.
fn config_file(named: &Path, env: &HandlerEnv<'_>) -> PathBuf {
    let own = env
        .resource()
        .map(|resource| PathBuf::from(format!("/etc/replicator/{resource}.toml")));
    match own {
        Some(own) if named == Path::new(DEFAULT_FILE) && own.exists() => own,
        _ => named.to_owned(),
    }
}

/// Fences the peer that the environment names.
pub(super) fn run(
    config: &Path,
    node: Option<String>,
    timeout: u64,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Result<Answer, Failure> {
    let env = HandlerEnv(environment);
    let me = (environment("DRBD_MY_NODE_ID"))
        .and_then(|number| environment(&format!("DRBD_NODE_ID_{number}")));
    let name = node.or(me).map_or_else(host_name, Ok)?;
    let config = in_use::load(&config_file(config, &env), &name, Renamed::Follow)?;
    if let Some(resource) = env.resource().filter(|name| *name != config.resource) {
        return Err(usage!(
            "DRBD_RESOURCE is {resource}, but the config is for {}: select the right file with \
             --config",
            config.resource
        ));
    }
    let (_, node) = config.local_node(&name)?;
    let target = match env.peer()? {
        PeerName::Is(name) => name,
        PeerName::Number(number) => match config.nodes.get(number) {
            Some(node) => node.name.clone(),
            None => {
                return Err(usage!(
                    "DRBD_PEER_NODE_ID is {number}, but the config has {} nodes",
                    config.nodes.len()
                ));
            }
        },
    };
    let answer = fence_peer(&config, node, &target, timeout)?;
    eprintln!("repl-fence: {target}: {}", answer.text());
    Ok(answer)
}

fn peer<'a>(status: &'a Status, name: &str) -> Option<&'a PeerStatus> {
    status.peers.iter().find(|peer| peer.name == name)
}

fn fence_peer(config: &Config, node: &Node, target: &str, timeout: u64) -> Result<Answer, Failure> {
    // A hung peer stays connected for a while. Only a peer that outlasts that time counts as alive.
    let began = Instant::now();
    loop {
        let status = status(node)?;
        let Some(answer) = peer(&status, target).and_then(without_fence) else {
            break;
        };
        let lease = Duration::from_millis(status.limits.lease_ms.into());
        if began.elapsed() >= SILENCE_LEASES * lease {
            return Ok(answer);
        }
        sleep(PAUSE);
    }
    fence(config, node, target, timeout)?;
    let after = status(node)?;
    let reached = peer(&after, target).is_some_and(|p| p.connection == Connection::Connected);
    Ok(if reached {
        Answer::Outdated
    } else {
        Answer::NotReached
    })
}

/// Returns the exit code for a connected peer that must not, or need not, be fenced.
fn without_fence(peer: &PeerStatus) -> Option<Answer> {
    if peer.connection != Connection::Connected {
        return None;
    }
    match (peer.role, peer.disk_state) {
        (Role::Primary, _) => Some(Answer::IsPrimary),
        (_, DiskState::Inconsistent) => Some(Answer::Inconsistent),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer_by(lines: &[(&str, &str)]) -> Result<PeerName, String> {
        let environment = |key: &str| {
            let found = lines.iter().find(|(k, _)| *k == key);
            found.map(|(_, value)| (*value).to_owned())
        };
        HandlerEnv(&environment)
            .peer()
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_peer_is_found_as_each_drbd_names_it() {
        let name = |name: &str| Ok(PeerName::Is(name.to_owned()));
        let nine = [
            ("DRBD_PEER_NODE_ID", "2"),
            ("DRBD_NODE_ID_1", "pbx-b"),
            ("DRBD_NODE_ID_2", "pbx-c"),
        ];
        assert_eq!(peer_by(&nine), name("pbx-c"));
        assert_eq!(
            peer_by(&[("DRBD_PEER_NODE_ID", "1")]),
            Ok(PeerName::Number(1))
        );
        assert_eq!(peer_by(&[("DRBD_PEER", "pbx-b")]), name("pbx-b"));
        assert_eq!(peer_by(&[("DRBD_PEERS", "pbx-b")]), name("pbx-b"));
        for nobody in [
            &[][..],
            &[("DRBD_PEERS", "pbx-b pbx-c")],
            &[("DRBD_PEER", "")],
            &[("DRBD_PEER_NODE_ID", "x")],
        ] {
            assert!(peer_by(nobody).is_err(), "{nobody:?}");
        }
    }

    #[test]
    fn the_last_known_state_of_a_lost_peer_does_not_spare_it_the_fence() {
        let mut peer = repl_testing::example_status().peers.remove(0);
        for (role, disk_state, answer) in [
            (
                Role::Primary,
                DiskState::Inconsistent,
                Some(Answer::IsPrimary),
            ),
            (
                Role::Secondary,
                DiskState::Inconsistent,
                Some(Answer::Inconsistent),
            ),
            (Role::Secondary, DiskState::Outdated, None),
        ] {
            (peer.role, peer.disk_state, peer.connection) =
                (role, disk_state, Connection::Connected);
            assert_eq!(without_fence(&peer), answer);
            peer.connection = Connection::Connecting;
            assert_eq!(without_fence(&peer), None);
        }
    }

    #[test]
    fn the_answer_follows_the_numbered_peer_of_the_right_resource() {
        let site = repl_testing::Site::new("abc");
        let repld = site.mock_repld();
        let call = |resource: &str, number: &str| {
            let environment = |key: &str| match key {
                "DRBD_RESOURCE" => Some(resource.to_owned()),
                "DRBD_PEER_NODE_ID" => Some(number.to_owned()),
                _ => None,
            };
            let answer = run(site.save_config(), Some("pbx-a".into()), 1, &environment);
            (answer.ok(), repld.take_commands().len())
        };
        assert_eq!(call("pbx", "1"), (Some(Answer::Outdated), 1));
        assert_eq!(call("", "2"), (Some(Answer::NotReached), 1));
        assert_eq!(call("pbx", "3"), (None, 0));
        assert_eq!(call("other", "1"), (None, 0));
        repld.change(|r| (r.peers[0].role, r.limits.lease_ms) = (Role::Primary, 0));
        assert_eq!(call("pbx", "1"), (Some(Answer::IsPrimary), 0));
    }
}
