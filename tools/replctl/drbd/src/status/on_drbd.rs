//! The state and the next steps on a host whose disks DRBD has. Each step names its host.

use repl_base::nodes::queries::reports_of;
use repl_cluster::admin::{Advice, Code, Membership, Problem, Role, Severity, Status};
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::shell::quoted;
use repl_cluster::node::migration::{Progress, Step, copies};

use crate::metadata::Generations;
use crate::migration::other_reports;
use crate::record::Record;
use crate::starters;
use crate::starters::boot::{self, BootUnits};
use crate::{Resource, State, other_hosts};

const LOST: &str = "see \"If a host is lost\" in from-drbd.md";
const LOOK: &str = "run replctl status on the other hosts, first on the one that was DRBD's Primary, and follow it";
const NO_SWITCH: &str = "only if no host has begun a switch, mount or promote DRBD on the host of \
                         the service; replctl status then names the next step";

/// All that the finding depends on.
pub(super) struct Facts<'a> {
    config: &'a Config,
    me: &'a str,
    progress: Progress,
    /// `None` once its file is removed.
    resource: Option<Resource>,
    /// `None` while DRBD is down on this host.
    state: Option<State>,
    /// The move as an admitted node reports it. That node has the writes since the switch.
    switched: Option<Problem>,
    /// The admitted nodes that answer.
    members: Vec<String>,
    /// Whether this host's copy has writes that DRBD accepted after that switch.
    has_served: bool,
    /// The witnesses whose `repld` runs.
    witnesses: Vec<String>,
    /// The hosts that have joined, and are not admitted.
    joined: Vec<String>,
    is_discarding: bool,
    /// The units that start DRBD at boot now, and those that did so before the move.
    boot_units: [Vec<String>; 2],
    /// The other starters of DRBD on this host.
    starters: Vec<Problem>,
}

impl<'a> Facts<'a> {
    pub(super) fn observe(config: &'a Config, node: &'a Node, progress: Progress) -> Self {
        let name = &progress.resource;
        let (resource, record) = (
            Resource::read(name).ok(),
            Record::load(node, name).unwrap_or_default(),
        );
        let of_move = |report: &Status| {
            report
                .findings
                .iter()
                .find(|f| f.is(Code::DrbdMove))
                .cloned()
        };
        let reports = other_reports(config, node).filter(|report| of_move(report).is_some());
        let (members, joined): (Vec<_>, Vec<_>) =
            reports.partition(|report| report.membership == Some(Membership::Member));
        let switched = members
            .iter()
            .max_by_key(|report| report.role == Role::Primary)
            .and_then(of_move);
        let starters = resource
            .as_ref()
            .filter(|_| switched.is_some())
            .map(|resource| starters::on_host(resource, node));
        let before = Vec::from_iter(record.boot_units);
        // `join` refuses by the same mark.
        let is_ahead = |resource: &Resource| {
            let mut disks = resource.host(node).into_iter().flat_map(|host| &host.disks);
            disks.any(|disk| {
                let found = Generations::on_host(resource, node, disk);
                found.is_ok_and(|found| found.is_some_and(Generations::is_ahead_of_peer))
            })
        };
        let witnesses = reports_of(config, node, other_hosts::witnesses(config));
        Self {
            config,
            me: &node.name,
            state: State::read(name).ok().flatten(),
            joined: Vec::from_iter(joined.iter().map(|report| report.node.clone())),
            members: Vec::from_iter(members.iter().map(|report| report.node.clone())),
            has_served: switched.is_some() && resource.as_ref().is_some_and(is_ahead),
            witnesses: Vec::from_iter(witnesses.iter().map(|report| report.node.clone())),
            is_discarding: record.is_discarding,
            boot_units: [
                BootUnits::read(name).map_or_else(|_| before.clone(), |units| units.own),
                before,
            ],
            starters: starters.map_or_else(Vec::new, |found| {
                found.unwrap_or_else(|why| vec![Problem::unchecked("what starts DRBD", why.line())])
            }),
            switched,
            resource,
            progress,
        }
    }

    /// Returns the finding if another host has made the switch.
    pub(super) fn beside_switch(&self) -> Option<Problem> {
        Some(self.beside_switched_host(self.switched.clone()?))
    }

    pub(super) fn finding(&self) -> Option<Problem> {
        if let Some(finding) = self.beside_switch() {
            return Some(finding);
        }
        let (resource, me, step) = (self.resource.as_ref()?, self.me, self.progress.step);
        let has_gone_back = step != Step::Prepared;
        let (mut severity, text, mut advice) = match &self.state {
            _ if self.is_discarding => (
                Severity::Degraded,
                format!(
                    "{me} has discarded its copy, and has not got the data of DRBD's Primary yet"
                ),
                vec![self.discard(me, "continue the copy", "")],
            ),
            Some(state) if state.is_connected(resource) && state.is_synced(resource) => {
                let text = format!(
                    "DRBD has the disks, and {}, all UpToDate",
                    copies(state.copies())
                );
                match step {
                    Step::Resyncing => (Severity::Notice, text, Vec::new()),
                    _ if state.serves() => (
                        Severity::Notice,
                        text + "; the switch has not begun on this host",
                        vec![self.check_switch(resource, state)],
                    ),
                    _ => (
                        Severity::Notice,
                        text + ", but no Primary. This host cannot see whether a switch has \
                                stopped the service on another host",
                        vec![Advice::manual(me, LOOK), Advice::manual(me, NO_SWITCH)],
                    ),
                }
            }
            Some(state) if state.reaches_all_disks(resource) => (
                Severity::Degraded,
                format!(
                    "DRBD has the disks and is copying; {} so far",
                    copies(state.copies())
                ),
                vec![self.drbdadm(me, "watch the copy", "status")],
            ),
            Some(state) if state.serves() || has_gone_back => {
                let (text, advice) = self.with_absent_hosts(resource, state);
                (Severity::Degraded, text, advice)
            }
            _ => {
                let has_disk = self
                    .config
                    .node(me)
                    .is_ok_and(|(_, n)| n.role == NodeRole::Data);
                let own = match has_disk {
                    true => "has its DRBD copy, which may be old",
                    false => "has no disk, and cannot see whether a host serves",
                };
                let text = format!(
                    "{me} {own}: DRBD is not connected to all hosts, \
                     and no node with the new writes answers. Another host may be in the middle of \
                     the switch or the way back, and then has the one copy with the new writes"
                );
                return Some(self.progress.report(
                    Severity::Degraded,
                    &text,
                    vec![Advice::manual(me, LOOK)],
                ));
            }
        };
        // Before a switch, only the witness itself mentions that it runs early.
        let needless = self
            .witnesses
            .iter()
            .filter(|name| has_gone_back || *name == me);
        advice.splice(..0, needless.map(|name| self.stop_witness(name)));
        let [now, before] = &self.boot_units;
        let lost = before
            .iter()
            .filter(|unit| !now.contains(unit) && !self.is_discarding);
        if let Some(enable) = boot::command("enable", lost) {
            advice.insert(
                0,
                Advice::run(me, "let DRBD start at boot, as it did before", enable),
            );
        }
        if step == Step::Resyncing {
            severity = Severity::Degraded;
            let at = advice
                .iter()
                .take_while(|step| step.loses.is_none())
                .count();
            advice.insert(
                at,
                self.progress
                    .advice(self.config, me, "continue the way back", "switch-back"),
            );
        }
        Some(self.progress.report(severity, &text, advice))
    }

    fn drbdadm(&self, host: &str, text: &str, verb: &str) -> Advice {
        Advice::run(
            host,
            text,
            format!("drbdadm {verb} {}", quoted(&self.progress.resource)),
        )
    }

    fn stop_witness(&self, host: &str) -> Advice {
        let text = "stop the witness's repld, which is not needed while DRBD has the disks";
        match other_hosts::stop_witness(self.config) {
            Some(command) => Advice::run(host, text, command),
            None => Advice::manual(host, text),
        }
    }

    fn discard(&self, host: &str, text: &str, options: &str) -> Advice {
        let step = self
            .progress
            .advice(self.config, host, text, &format!("discard{options}"));
        step.confirmed(&self.progress.resource)
    }

    /// Returns the nodes on DRBD's other hosts.
    fn others(&self, resource: &Resource) -> impl Iterator<Item = &Node> {
        let nodes = self.config.nodes.iter();
        nodes.filter(|node| node.name != self.me && resource.host(node).is_ok())
    }

    /// Puts the steps for this host's old copy before those of the move.
    fn beside_switched_host(&self, mut finding: Problem) -> Problem {
        let me = self.me;
        let serving = self.state.as_ref().filter(|state| state.serves());
        if serving.is_some() || self.has_served {
            let primary = match serving.and_then(|state| state.peers().find(|p| p.is_primary)) {
                // DRBD 8.4 does not name its one peer.
                Some(peer) if self.config.node(&peer.name).is_err() => "another host".to_owned(),
                Some(peer) => peer.name,
                None => me.to_owned(),
            };
            let drbd = match serving {
                Some(_) => format!("DRBD is Primary on {primary}"),
                None => format!("the DRBD copy on {me} has served since the switch"),
            };
            let members = self.members.join(", ");
            let text = format!(
                "both sides have writes that the other lacks: {drbd}, and the writes of the switch \
                 are on {members}"
            );
            let choose = format!("copy the files that you need, and choose one side: {LOST}");
            let mut advice = vec![Advice::manual(me, choose)];
            if let [host] = &self.members[..] {
                let text =
                    "only to keep the writes made on DRBD: stop the service, unmount, and run";
                let step = self.discard(host, text, " --discard-writes");
                advice.push(step.losing(format!("the writes on {host} since the switch")));
            }
            finding = self.progress.report(Severity::Degraded, &text, advice);
        } else {
            let mut own = Vec::from_iter(
                self.starters
                    .iter()
                    .map(|own| Advice::manual(me, own.to_string())),
            );
            let down = self.drbdadm(me, "stop DRBD, so that the old copy is not served", "down");
            own.extend(self.state.is_some().then_some(down));
            let disable = boot::command("disable", &self.boot_units[0]);
            own.extend(
                disable.map(|line| Advice::run(me, "keep DRBD from starting at boot", line)),
            );
            finding.advice.splice(..0, own);
        }
        finding
    }

    fn check_switch(&self, resource: &Resource, state: &State) -> Advice {
        // DRBD 8.4 does not name its one peer.
        let primary = state.primary_peer().and_then(|name| {
            let named = self.others(resource).find(|node| node.name == name);
            named.or(self.others(resource).next())
        });
        let host = primary.map_or(self.me, |node| &node.name);
        self.progress
            .advice(self.config, host, "check the switch", "switch --dry-run")
    }

    /// Returns the text and the steps while DRBD lacks a connection or a disk.
    fn with_absent_hosts(&self, resource: &Resource, state: &State) -> (String, Vec<Advice>) {
        let is_pair = resource.hosts.len() == 2;
        let peer = |node: &Node| state.peers().find(|peer| is_pair || peer.name == node.name);
        let has_joined = |node: &Node| self.joined.contains(&node.name);
        let is_absent =
            |node: &&Node| has_joined(node) || peer(node).is_none_or(|peer| !peer.is_connected);
        let absent = Vec::from_iter(self.others(resource).filter(is_absent));
        let count = copies(state.copies());
        if absent.is_empty() {
            let text = format!("DRBD has the disks, but not all are attached and current; {count}");
            return (
                text,
                vec![self.drbdadm(
                    self.me,
                    "find the host whose disk is not UpToDate",
                    "status",
                )],
            );
        }
        let is_refused = |node: &&&Node| peer(node).is_some_and(|peer| peer.is_given_up);
        let refused = Vec::from_iter(absent.iter().filter(is_refused));
        let mut advice = Vec::new();
        advice.extend(
            refused
                .first()
                .map(|_| self.drbdadm(self.me, "let DRBD connect again", "adjust")),
        );
        let (joined, stopped): (Vec<&Node>, Vec<&Node>) =
            absent.iter().copied().partition(|node| has_joined(node));
        let start = "start DRBD, unless this host has made the switch";
        advice.extend(
            stopped
                .iter()
                .map(|node| self.drbdadm(&node.name, start, "adjust")),
        );
        let disk_hosts = resource.hosts.iter().filter(|host| !host.disks.is_empty());
        if !joined.is_empty() && !state.serves() && disk_hosts.count() > 2 {
            let text =
                "mount the volume or promote DRBD, because discard copies only from a Primary";
            advice.push(Advice::manual(self.me, text));
        }
        let give_back = |node: &&Node| self.discard(&node.name, "give the disks back to DRBD", "");
        advice.extend(joined.iter().map(give_back));
        let may_differ = refused
            .iter()
            .filter(|node| state.is_primary() && node.role == NodeRole::Data);
        advice.extend(may_differ.map(|node| {
            let text = format!(
                "only if DRBD refuses to connect again, keep the data of {}",
                self.me
            );
            let step = self.discard(&node.name, &text, " --discard-writes");
            step.losing(format!("the writes on {} since the switch", node.name))
        }));
        let names = Vec::from_iter(absent.iter().map(|node| node.name.as_str())).join(", ");
        let text = format!(
            "DRBD has the disks but is not connected to {names}, so {count}. If another host has served too, {LOST}"
        );
        (text, advice)
    }
}

#[cfg(test)]
mod tests;
