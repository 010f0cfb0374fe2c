//! The part of `ocf:replicator:volume` for two voters: tells `repld` of a power fence of the other
//! host, and requests one (F5 to F8). `quorum::power_fence` has the decisions.

mod history;

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorum::power_fence::{Facts, Step, Surroundings, Watch};
use repl_base::Failure;
use repl_base::nodes::queries::{is_connected, remote_report};
use repl_base::system::paths::{replace, text_or_empty};
use repl_base::system::programs::{change, poll, replctl};
use repl_base::system::tree::cannot;
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::partner::Partner;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::quorums::plain_quorum_of;
use repl_cluster::admin::{Connection, DiskState, Role, Status};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::clock::now_ms;

use crate::cibadmin::Cib;
use crate::graph::Graph;
use crate::votes::{self, Votes};
use crate::xml::Element;
use crate::{cib, fences, host, power};

/// The time for each of Pacemaker's tools. Several must fit into a monitor of 10 s.
const TOOL_LIMIT: Duration = Duration::from_secs(2);
/// How long a confirmation is repeated while the connection of the fenced host is still open.
const CLOSE_WAIT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);
/// How long the only voter lets the other host boot, before Pacemaker may fence it (F7).
const BOOT_WAIT: Duration = Duration::from_secs(60);

/// One of two voters at one moment.
pub struct Pair<'a> {
    config: &'a Config,
    node: &'a Node,
    report: &'a Status,
    partner: Partner,
    /// Pacemaker's configuration, once it was needed.
    cib: Option<Result<Element, Failure>>,
}

fn has_failed_disk(status: &Status) -> bool {
    let mut volumes = status.volumes.iter();
    volumes.any(|volume| volume.disk_state == DiskState::Failed)
}

/// Whether the other host was promoted by force. It then has the data that counts, and may serve
/// without Pacemaker (F8).
fn is_superseded(report: &Status) -> bool {
    report.votes.superseded_by.is_some()
}

/// Starts a program that outlives the agent's action.
fn start_detached(command: &mut Command) -> Result<(), Failure> {
    let quiet = command.stdin(Stdio::null()).stdout(Stdio::null());
    match quiet.stderr(Stdio::null()).process_group(0).spawn() {
        Ok(_) => Ok(()),
        Err(error) => Err(failed!(
            "cannot run {}: {error}",
            command.get_program().display()
        )),
    }
}

impl<'a> Pair<'a> {
    pub fn of(config: &'a Config, node: &'a Node, report: &'a Status) -> Option<Self> {
        Some(Self {
            config,
            node,
            report,
            partner: Partner::of(report)?,
            cib: None,
        })
    }

    /// Whether a promotion of this node would succeed after a fence of its partner.
    pub fn can_take_over(&mut self) -> bool {
        let is_whole = |disk| matches!(disk, DiskState::Consistent | DiskState::UpToDate);
        self.partner.is_replaceable
            && !is_superseded(self.report)
            && self.report.fenced != Some(true)
            && self.report.volumes.iter().all(|v| is_whole(v.disk_state))
            && self.has_power_fence()
    }

    /// Takes one step. Returns a line for Pacemaker's log if it has done something.
    pub fn attend(&mut self, is_promoting: bool) -> Result<Option<String>, Failure> {
        let (name, connection) = (self.partner.name.clone(), self.partner.connection.clone());
        let facts = Facts {
            connection: &connection,
            is_connected: is_connected(self.report, &name),
            is_waiting: self.partner.is_replaceable && self.waits(is_promoting),
            uptime_ms: now_ms(),
            unix_s: jiff::Timestamp::now().as_second(),
        };
        let history = history::ask(&name, TOOL_LIMIT)?;
        let file = self.node.run_dir.join("power-fence.json");
        let text = text_or_empty(&file).map_err(cannot("read", &file))?;
        let mut watch: Watch = serde_json::from_str(&text).unwrap_or_default();
        let step = watch.step(facts, &history, self);
        let next = serde_json::to_string(&watch).expect("it has no map");
        if next != text {
            replace(&file, next).map_err(cannot("write", &file))?;
        }
        Ok(match step {
            Step::Wait => match self.cib.take() {
                Some(Err(failure)) => return Err(failure),
                _ => None,
            },
            Step::Confirm => {
                self.confirm()?;
                Some(format!("{name} is fenced: continuing without it"))
            }
            Step::RequestFence => {
                self.request_fence()?;
                Some(format!("the disk waits for {name}: requesting its fence"))
            }
        })
    }

    /// Whether this node's writes, or its promotion, wait for the partner.
    fn waits(&self, is_promoting: bool) -> bool {
        let (report, name) = (self.report, &self.partner.name);
        let Some(peer) = report.peers.iter().find(|peer| peer.name == *name) else {
            return false;
        };
        // An admin's `replctl disconnect` on this host is no reason for a fence.
        if peer.connection == Connection::StandAlone || is_superseded(report) {
            return false;
        }
        let lacks_vote = report.quorum == Some(false);
        match report.role {
            Role::Primary => lacks_vote || peer.disk_state == DiskState::Failed,
            _ if !is_promoting || has_failed_disk(report) => false,
            // Only a Primary learns of a peer's hung disk through the replication.
            _ if peer.connection == Connection::Connected => {
                self.partners_report().is_some_and(|r| has_failed_disk(&r))
            }
            _ => lacks_vote,
        }
    }

    fn partners_report(&self) -> Option<Status> {
        let (_, partner) = self.config.node(&self.partner.name).ok()?;
        remote_report(self.config, self.node, partner)
    }

    /// Returns Pacemaker's configuration, and its name for the partner.
    fn cluster(&mut self) -> Option<(&Element, String)> {
        let ask = || Ok(cib::resolved(&Cib::LIVE.with_status(TOOL_LIMIT)?));
        let cib = self.cib.get_or_insert_with(ask).as_ref().ok()?;
        Some((cib, cib::node_named(cib, &self.partner.name)?))
    }

    fn confirm(&self) -> Result<(), Failure> {
        let request = Request::ConfirmFenced {
            peer: self.partner.name.clone(),
            connection: self.partner.connection.clone(),
        };
        let is_closed =
            || status_of(self.node).is_ok_and(|r| !is_connected(&r, &self.partner.name));
        poll(CLOSE_WAIT, PAUSE, is_closed, |is_closed| *is_closed);
        match Client::connect_to(self.node)?.request(&request)? {
            Response::Done { .. } => Ok(()),
            other => Err(Failure::of(other)),
        }
    }

    /// The next steps find the result in the history, so no action waits for a slow device.
    fn request_fence(&mut self) -> Result<(), Failure> {
        let (cib, target) = self.cluster().expect("the step has read the configuration");
        let action = match fences::switches_off(cib) {
            true => "--fence",
            false => "--reboot",
        };
        // With --tag, Pacemaker 2.1 records the client as "(null).TAG".
        start_detached(Command::new("stonith_admin").args([action, &target]))
    }
}

impl Surroundings for Pair<'_> {
    fn partner_answers(&mut self) -> bool {
        self.partners_report().is_some()
    }

    fn has_power_fence(&mut self) -> bool {
        self.cluster()
            .is_some_and(|(cib, partner)| power::always_ends(cib, &partner))
    }

    fn is_in_control(&mut self) -> bool {
        let config = self.config;
        self.cluster().is_some_and(|(cib, partner)| {
            cib::is_true(cib.get("have-quorum"))
                && host::graph(config, cib).is_some_and(|graph| is_managed(&graph, &partner))
        })
    }
}

/// Whether Pacemaker may act on the disk, and on the host `partner`.
fn is_managed(graph: &Graph<'_>, partner: &str) -> bool {
    let cib = graph.cib;
    let meta = |name| cib::meta(cib, graph.volume, name).map(|(value, _)| cib::is_true(value));
    let mut nodes = cib.section("nodes").iter();
    let node = nodes.find(|node| node.get("uname") == partner);
    let maintenance = [
        cib::property(cib, "maintenance-mode"),
        node.and_then(|node| cib::parameter(node, "maintenance")),
    ];
    !maintenance.into_iter().flatten().any(cib::is_true)
        && meta("maintenance") != Some(true)
        && meta("is-managed") != Some(false)
}

/// Whether this node has continued alone, while Corosync waits for the other host after a boot.
fn is_held_back(config: &Config, report: &Status) -> bool {
    let quorum = plain_quorum_of(report);
    config.nodes.len() == 2
        && quorum.votes().all == 1
        && quorum.is_voter(&report.node)
        && !is_superseded(report)
        && Votes::ask(TOOL_LIMIT).is_ok_and(|votes| votes.waits_for_absent())
}

/// Starts [`end_wait`] in the background if this node is held back. A probe calls this, because no
/// other action runs without quorum.
pub fn on_probe(config: &Config, node: &Node, report: &Status) -> Result<(), Failure> {
    match is_held_back(config, report) {
        true => start_detached(replctl(config, node).args(["ocf", "end-wait"])),
        false => Ok(()),
    }
}

/// Whether the cluster runs nothing that the other host might have taken over.
fn has_only_our_service(graph: &Graph<'_>) -> bool {
    let ours = graph.service();
    let is_ours = |e: &Element| {
        ours.iter()
            .chain([&graph.volume])
            .any(|own| own.id() == e.id())
    };
    cib::primitives(graph.cib).all(|e| cib::is_fence(e) || is_ours(e))
}

/// Gives the only voter Corosync's quorum, unless the other host appears in time (F7).
pub fn end_wait(config: &Config, node: &Node) -> Result<(), Failure> {
    let is_alone = || status_of(node).is_ok_and(|report| is_held_back(config, &report));
    poll(BOOT_WAIT, TOOL_LIMIT, is_alone, |is_alone| !is_alone);
    let cib = cib::resolved(&Cib::LIVE.with_status(TOOL_LIMIT)?);
    let may_fence = |graph: &Graph<'_>| {
        let hosts = host::data_hosts(config, &cib);
        let is_fit = |host: &String| power::always_ends(&cib, host) && is_managed(graph, host);
        has_only_our_service(graph) && hosts.iter().all(is_fit)
    };
    match host::graph(config, &cib).is_some_and(|graph| may_fence(&graph)) && is_alone() {
        true => change(votes::END_WAIT[0], &votes::END_WAIT[1..]),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::tests::example;

    fn with_graph<T>(more: &[(&str, &str)], look: impl Fn(&Graph<'_>) -> T) -> T {
        let mut layout = example();
        let power = "<cib><nodes><node uname='b'/></nodes><resources>\
                     <primitive id='power' class='stonith' type='fence_ipmilan'/></resources></cib>";
        layout.cluster = Element::parse(power).unwrap();
        let mut cib = layout.loaded(&layout.configuration());
        for (tag, xml) in more {
            cib.append(tag, &Element::parse(xml).unwrap());
        }
        let cib = cib::resolved(&cib);
        look(&Graph::of(&cib, &|path| path.contains("pbx")).unwrap())
    }

    #[test]
    fn no_fence_is_requested_in_any_kind_of_maintenance() {
        assert!(with_graph(&[], |graph| is_managed(graph, "b")));
        for (place, set, name, value) in [
            (
                "crm_config",
                "cluster_property_set",
                "maintenance-mode",
                true,
            ),
            ("node", "instance_attributes", "maintenance", true),
            ("rsc_defaults", "meta_attributes", "maintenance", true),
            ("rsc_defaults", "meta_attributes", "is-managed", false),
        ] {
            for (value, is_free) in [(value, false), (!value, true)] {
                let xml = format!("<{set} id='s'><nvpair name='{name}' value='{value}'/></{set}>");
                let found = with_graph(&[(place, &xml)], |graph| is_managed(graph, "b"));
                assert_eq!(found, is_free, "{name}={value} in {place}");
            }
        }
    }

    #[test]
    fn corosync_s_wait_is_left_alone_beside_other_resources() {
        let mail = "<primitive id='mail' class='systemd' type='postfix'/>";
        assert!(with_graph(&[], has_only_our_service));
        assert!(!with_graph(&[("resources", mail)], has_only_our_service));
    }
}
