//! The progress of a move from DRBD, as `replctl drbd` records it in `DATA_DIR/drbd.json`.
//!
//! `repld` reports the progress as a finding. While `repld` does not run, `replctl status` prints
//! the same finding. Nothing here is an interface of this crate.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use crate::admin::admitted::{are_all_admitted, has_second_copy, is_admitted};
use crate::admin::{
    Advice, Code, Connection, DiskState, Membership, PeerStatus, Problem, Role, Severity, Status,
};
use crate::config::{Config, Node, NodeRole};
use crate::host::bounded;
use crate::host::shell::quoted;
use crate::tls::identity::replctl;

/// The step that a host has reached. A step is recorded before its first change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// The config is written, and DRBD has the disks.
    #[default]
    Prepared,
    /// The switch stops the service. DRBD's metadata is intact.
    Stopping,
    /// DRBD is down, and its metadata is being erased.
    Erasing,
    /// The node has the disks, and the service is being started.
    Adopted,
    /// The service runs on this host's disks alone.
    Switched,
    /// This host gives up its DRBD copy.
    Joining,
    /// The node has the disks of its DRBD copy. It or another node waits to be admitted.
    Joined,
    /// All nodes have been admitted.
    Finished,
    /// The way back stops the service. The node still has the disks.
    Leaving,
    /// The node is gone, and DRBD's metadata is being written.
    Reverting,
    /// DRBD has the disks, and the service is being started.
    Reverted,
    /// The service runs on DRBD. Pacemaker may promote no other host until DRBD has connected.
    Resyncing,
    /// The way back has ended.
    Back,
}

/// The part of the record that a status needs.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Progress {
    /// The name of the DRBD resource.
    pub resource: String,
    /// The step that this host has reached.
    #[serde(skip)]
    pub step: Step,
    /// Whether Pacemaker runs the service.
    #[serde(default)]
    pub under_pacemaker: bool,
    /// Whether another host made the switch, so that this host's disks lack the writes since then.
    #[serde(default)]
    pub has_old_copy: bool,
    /// The sector size of each volume under DRBD, for which its file system was made.
    #[serde(default)]
    pub sector_bytes: BTreeMap<String, u32>,
}

/// Returns the path of the record.
#[must_use]
pub fn record_path(node: &Node) -> PathBuf {
    node.data_dir.join("drbd.json")
}

/// Returns the path of the empty file with which `repld` notes that all nodes were admitted. Only
/// `replctl` writes the record itself.
#[must_use]
pub fn finished_path(node: &Node) -> PathBuf {
    node.data_dir.join("drbd.finished")
}

/// Returns the path to which the way back renames the node's metadata, so that `repld` cannot
/// start.
#[must_use]
pub fn retired_meta_path(node: &Node) -> PathBuf {
    node.meta_path().with_extension("reverting")
}

/// Returns a clause with the number of copies.
#[must_use]
pub fn copies(count: usize) -> String {
    match count {
        0 => "there is no current copy".to_owned(),
        1 => "there is one copy".to_owned(),
        _ => format!("there are {count} copies"),
    }
}

/// Returns the steps that start a new witness.
#[must_use]
pub fn witness_start(config: &Config, witness: &Node) -> String {
    match witness.runs_repl_witness() {
        true => "start repl-witness, and enrol this cluster".to_owned(),
        false => format!(
            "run `{} create`, and start repld (add --wipe if an earlier move has left its files)",
            replctl(config)
        ),
    }
}

/// Returns the data nodes that have all new writes, as far as `status` knows.
fn current_copies<'a>(config: &'a Config, status: &'a Status) -> impl Iterator<Item = &'a str> {
    // A node that is not admitted has no list of the members, but sees their disks.
    let is_current = |peer: &&PeerStatus| match peer.membership {
        Some(membership) => membership == Membership::Member,
        None => peer.disk_state == DiskState::UpToDate,
    };
    let own = (status.membership == Some(Membership::Member)).then_some(&status.node);
    let members = status
        .peers
        .iter()
        .filter(is_current)
        .map(|peer| &peer.name)
        .chain(own);
    let is_data = |name: &&str| {
        config
            .node(name)
            .is_ok_and(|(_, node)| node.role == NodeRole::Data)
    };
    members.map(String::as_str).filter(is_data)
}

impl Progress {
    /// Reads the record. Returns `None` if there is none.
    ///
    /// # Errors
    /// Fails if the record cannot be read or parsed.
    pub fn load(node: &Node) -> io::Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Stored {
            /// Version 0.2 recorded only the adoption.
            step: Option<Step>,
            #[serde(flatten)]
            rest: Progress,
        }
        let stored: Stored = match bounded::read(record_path(node)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        // The node's metadata and the record cannot change at once, so the metadata decides.
        let step = match (stored.step, node.meta_path().exists()) {
            (Some(Step::Stopping | Step::Erasing), true) => Step::Adopted,
            (Some(Step::Joining), true) => Step::Joined,
            (Some(Step::Reverting), true) => Step::Leaving,
            (Some(Step::Switched | Step::Joined), _) if finished_path(node).exists() => {
                Step::Finished
            }
            (Some(step), _) => step,
            (None, true) => Step::Finished,
            (None, false) if retired_meta_path(node).exists() => Step::Reverting,
            (None, false) => Step::Erasing,
        };
        Ok(Some(Self {
            step,
            ..stored.rest
        }))
    }

    /// Whether `status` shows that nothing is left to do on this host.
    #[must_use]
    pub fn has_ended(&self, status: &Status) -> bool {
        match self.step {
            // Under Pacemaker, `drbd finish` also has to lift the ban on the other hosts.
            Step::Switched => !self.under_pacemaker && are_all_admitted(status),
            Step::Joined => are_all_admitted(status),
            _ => false,
        }
    }

    /// Returns `replctl drbd VERB RESOURCE` as a step on `host`. `verb` may end with options.
    #[must_use]
    pub fn advice(&self, config: &Config, host: &str, text: &str, verb: &str) -> Advice {
        let (verb, options) = verb.split_at(verb.find(' ').unwrap_or(verb.len()));
        let arguments = format!("drbd {verb} {}{options}", quoted(&self.resource));
        Advice::replctl(config, host, text, &arguments)
    }

    /// Returns the step with which `host` gives up its DRBD copy.
    fn join(&self, config: &Config, host: &str) -> Advice {
        let text = "once the service runs well, give up the way back";
        self.advice(config, host, text, "join --start")
            .confirmed(&self.resource)
    }

    /// Returns a finding about the move.
    #[must_use]
    pub fn report(&self, severity: Severity, state: &str, advice: Vec<Advice>) -> Problem {
        let text = format!("move from DRBD's {}: {state}", self.resource);
        Problem::new(Code::DrbdMove, severity, text).with(advice)
    }

    /// Returns the finding for a step that this host has begun. `status` is `None` while `repld`
    /// does not run.
    #[must_use]
    pub fn finding(&self, config: &Config, me: &str, status: Option<&Status>) -> Option<Problem> {
        let here = |text, verb| self.advice(config, me, text, verb);
        let switch = || {
            let back = here("or undo the switch", "switch-back");
            vec![here("continue the switch", "switch"), back]
        };
        let back = || vec![here("continue the way back", "switch-back")];
        let one_copy = match self.has_old_copy {
            true => format!("{me} has one copy, which lacks the writes since the switch"),
            false => format!("only {me} has the newest data, so there is one copy"),
        };
        let (state, advice) = match self.step {
            Step::Prepared | Step::Finished | Step::Back => return None,
            Step::Stopping => (
                format!("the switch on {me} is stopping the service; DRBD still has the disks"),
                switch(),
            ),
            Step::Erasing => (
                format!("the switch on {me} is taking the disks from DRBD; the data is unchanged"),
                switch(),
            ),
            Step::Adopted => (
                format!("the switch has adopted the disks and is starting the service; {one_copy}"),
                switch(),
            ),
            Step::Switched => self.switched(config, me, status),
            Step::Joining => (
                format!("{me} is giving up its DRBD copy, and lacks the new writes"),
                vec![self.join(config, me)],
            ),
            Step::Joined => {
                let count = status.map_or(0, |status| current_copies(config, status).count());
                let known = (count > 0).then(|| format!("; {}", copies(count)));
                let state = match status.map(|status| is_admitted(status.membership)) {
                    Some(true) => "is admitted, but another node is not",
                    Some(false) => "has joined and is not admitted yet",
                    None => "has joined, and its repld does not run",
                };
                (
                    format!("{me} {state}{}", known.unwrap_or_default()),
                    self.after_join(config, me, status),
                )
            }
            Step::Leaving => (
                format!("the way back is stopping the service; {one_copy}"),
                back(),
            ),
            Step::Reverting => (
                format!("the way back is giving the disks to DRBD; {one_copy}"),
                back(),
            ),
            Step::Reverted => (
                format!("the way back is starting the service on DRBD; {one_copy}"),
                back(),
            ),
            Step::Resyncing => (
                format!("the way back waits for DRBD to connect; {one_copy}"),
                back(),
            ),
        };
        Some(self.report(Severity::Degraded, &state, advice))
    }

    /// Returns the steps for a host that has joined.
    fn after_join(&self, config: &Config, me: &str, status: Option<&Status>) -> Vec<Advice> {
        let Some(status) = status else {
            return vec![self.join(config, me)];
        };
        if let Some(primary) = &status.primary {
            return self.admission(config, status, primary);
        }
        if is_admitted(status.membership) {
            let text = "no Primary is connected: get one as replctl status --all advises, or see \
                        recovery.md; replctl status then names the rest of the move";
            return vec![Advice::manual(me, text)];
        }
        let is_here = |name: &&str| {
            status
                .peers
                .iter()
                .any(|p| p.name == *name && p.connection == Connection::Connected)
        };
        if let Some(admitted) = current_copies(config, status).find(is_here) {
            let text = "this host has the new writes, and no Primary is connected: follow replctl status here";
            return vec![Advice::manual(admitted, text)];
        }
        let ask = "no Primary is connected: follow replctl status on the host of the switch";
        let risky = |text, verb, loss: &str| {
            let step = self.advice(config, me, text, verb);
            step.confirmed(&self.resource).losing(loss)
        };
        vec![
            Advice::manual(me, ask),
            risky(
                "only if a host has gone back to DRBD, and has mounted or promoted it, copy its data",
                "discard",
                "this host's old copy",
            ),
            risky(
                "only if the host of the switch is lost, and no other host has gone back, serve this old copy from DRBD",
                "switch-back --without-new-writes",
                "all writes since the switch",
            ),
        ]
    }

    /// Returns the steps that connect each node that is not admitted, and then admit them all.
    fn admission(&self, config: &Config, status: &Status, primary: &str) -> Vec<Advice> {
        let is_ready = |node: &Node| {
            let peer = status.peers.iter().find(|peer| peer.name == node.name);
            node.name == status.node
                || peer.is_some_and(|p| {
                    is_admitted(p.membership) || p.connection == Connection::Connected
                })
        };
        let connect = |node: &Node| match node.role {
            NodeRole::Data => self.join(config, &node.name),
            _ => Advice::manual(&node.name, witness_start(config, node)),
        };
        let absent = config.nodes.iter().filter(|node| !is_ready(node));
        let finish = match are_all_admitted(status) {
            true => self.advice(config, &status.node, "end the move", "finish"),
            false => self.advice(config, primary, "admit the other nodes", "finish"),
        };
        absent.map(connect).chain([finish]).collect()
    }

    /// Returns the state and the steps while the only copy does not serve. This host may have been
    /// lost, and cannot see whether another one has served its old copy meanwhile.
    fn idle(&self, config: &Config, me: &str, state: &str) -> (String, Vec<Advice>) {
        let state = format!(
            "{state}. {me} cannot see whether DRBD has served on another host since the switch; if \
             so, both sides have writes"
        );
        let look = "run replctl status on each other host with a disk: it shows whether DRBD has \
                    served there. If so, see \"If a host is lost\" in from-drbd.md";
        let start = "only if DRBD has not served, start the service";
        let discard = "only if DRBD has served, and to keep its writes instead";
        let advice = vec![
            Advice::manual(me, look),
            self.advice(config, me, start, "switch"),
            self.advice(config, me, discard, "discard --discard-writes")
                .confirmed(&self.resource)
                .losing(format!("the writes on {me} since the switch")),
        ];
        (state, advice)
    }

    fn switched(
        &self,
        config: &Config,
        me: &str,
        status: Option<&Status>,
    ) -> (String, Vec<Advice>) {
        let Some(status) = status else {
            let state = format!(
                "switched; there is one copy, on {me}, unless `finish` has admitted another host"
            );
            return self.idle(config, me, &state);
        };
        let other_primary = status.primary.as_deref().filter(|name| *name != me);
        let is_served = status.role == Role::Primary || other_primary.is_some();
        if !is_served && !has_second_copy(config, status) {
            let state = format!("switched, but {me} does not serve; its writes have one copy");
            return self.idle(config, me, &state);
        }
        let count = current_copies(config, status).count();
        let state = match count {
            1 if status.membership == Some(Membership::Member) => {
                format!("switched; the writes on {me} have one copy")
            }
            _ => format!("switched, but not finished; {}", copies(count)),
        };
        let start = self.advice(config, me, "start the service", "switch");
        let mut advice = Vec::from_iter((!self.under_pacemaker && !is_served).then_some(start));
        advice.extend(self.admission(config, status, other_primary.unwrap_or(me)));
        (state, advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_metadata_corrects_the_recorded_step() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "resource = \"r\"\njournal = {{ size = \"16MiB\" }}\n\
             volume = [{{ name = \"db\", size = \"64MiB\" }}]\n[[node]]\nname = \"a\"\n\
             address = \"127.0.0.1:7001\"\ndata_dir = {:?}\nrun_dir = \"/r\"\n",
            dir.path()
        );
        let config = Config::parse("r.toml".as_ref(), &text).unwrap();
        let node = &config.nodes[0];
        assert_eq!(Progress::load(node).unwrap(), None);
        let step = |more: &str| {
            std::fs::write(record_path(node), format!("{{\"resource\":\"r0\"{more}}}")).unwrap();
            Progress::load(node).unwrap().unwrap().step
        };
        assert_eq!(step(""), Step::Erasing);
        std::fs::write(retired_meta_path(node), "").unwrap();
        assert_eq!(step(""), Step::Reverting);
        std::fs::write(node.meta_path(), "").unwrap();
        assert_eq!(step(""), Step::Finished);
        assert_eq!(step(",\"step\":\"erasing\""), Step::Adopted);
        assert_eq!(step(",\"step\":\"reverting\""), Step::Leaving);
        assert_eq!(step(",\"step\":\"switched\""), Step::Switched);
        std::fs::write(finished_path(node), "").unwrap();
        assert_eq!(step(",\"step\":\"switched\""), Step::Finished);
    }

    fn progress(step: Step, under_pacemaker: bool) -> Progress {
        Progress {
            resource: "r0".into(),
            step,
            under_pacemaker,
            has_old_copy: false,
            sector_bytes: BTreeMap::new(),
        }
    }

    #[test]
    fn a_move_ends_with_the_last_admission_unless_pacemaker_still_bans_the_others() {
        let mut status = crate::fixtures::example();
        status.peers.push(status.peers[0].clone());
        for (membership, is_admitted) in [
            (None, false),
            (Some(Membership::Out), false),
            (Some(Membership::Joining), false),
            (Some(Membership::Dropped), true),
            (Some(Membership::Member), true),
        ] {
            (status.membership, status.peers[1].membership) = (membership, membership);
            for step in [Step::Switched, Step::Joined] {
                assert_eq!(
                    progress(step, false).has_ended(&status),
                    is_admitted,
                    "{membership:?}"
                );
            }
        }
        assert!(!progress(Step::Switched, true).has_ended(&status));
        assert!(!progress(Step::Adopted, false).has_ended(&status));
    }

    #[test]
    fn a_joined_host_without_a_primary_is_told_to_ask_before_any_step_that_loses_data() {
        let config = crate::fixtures::Site::new("ab").config;
        let mut status = crate::fixtures::example();
        (status.node, status.membership) = ("b".into(), None);
        let mut steps = |primary: Option<&str>| {
            status.primary = primary.map(str::to_owned);
            status.peers[0].name = if primary.is_some() { "a" } else { "absent" }.into();
            let advice = progress(Step::Joined, false)
                .finding(&config, "b", Some(&status))
                .unwrap()
                .advice;
            Vec::from_iter(
                advice
                    .into_iter()
                    .map(|s| (s.host, s.command.is_some(), s.loses.is_some())),
            )
        };
        assert_eq!(steps(Some("a")), [("a".into(), true, false)]);
        assert_eq!(
            steps(None),
            [false, true, true].map(|loses| ("b".into(), loses, loses))
        );
    }

    #[test]
    fn an_admitted_witness_is_no_second_copy() {
        let config = crate::fixtures::Site::new("abw").config;
        let mut status = crate::fixtures::example();
        status.node = "a".into();
        for (admitted, words) in [("w", "one copy"), ("b", "there are 2 copies")] {
            status.peers[0].name = admitted.into();
            let finding = progress(Step::Switched, false).finding(&config, "a", Some(&status));
            assert!(finding.unwrap().text.contains(words), "{admitted}");
        }
    }

    /// Returns the text and the hosts of the steps on host `a`. `peers` has a letter for each further
    /// node: `m` for a member, `j` if it has joined, and `-` if it is absent.
    fn shown(hosts: &str, step: Step, primary: Option<&str>, peers: &str) -> (String, String) {
        let config = crate::fixtures::Site::new(hosts).config;
        let mut status = crate::fixtures::example();
        let example = status.peers.remove(0);
        let peer = |(node, letter): (&Node, char)| {
            let mut peer = example.clone();
            peer.name.clone_from(&node.name);
            peer.membership = Some(if letter == 'm' {
                Membership::Member
            } else {
                Membership::Out
            });
            if letter != 'm' {
                peer.disk_state = DiskState::Inconsistent;
            }
            peer.membership = peer.membership.filter(|_| step != Step::Joined);
            peer.connection = if letter == '-' {
                Connection::Connecting
            } else {
                Connection::Connected
            };
            peer
        };
        status.peers = config.nodes[1..]
            .iter()
            .zip(peers.chars())
            .map(peer)
            .collect();
        (status.node, status.primary) = ("a".into(), primary.map(str::to_owned));
        status.role = if primary == Some("a") {
            Role::Primary
        } else {
            Role::Secondary
        };
        status.membership = Some(if step == Step::Joined {
            Membership::Out
        } else {
            Membership::Member
        });
        let finding = progress(step, false)
            .finding(&config, "a", Some(&status))
            .unwrap();
        (
            finding.text,
            finding.advice.into_iter().map(|step| step.host).collect(),
        )
    }

    #[test]
    fn each_copy_counts_and_each_absent_node_connects_before_finish() {
        use Step::{Joined, Switched};
        for (hosts, step, primary, peers, words, steps) in [
            ("abc", Switched, Some("a"), "j-", "one copy", "ca"),
            ("abc", Switched, Some("a"), "m-", "2 copies", "ca"),
            ("abc", Switched, Some("a"), "mj", "2 copies", "a"),
            ("abc", Switched, Some("b"), "m-", "2 copies", "cb"),
            ("abw", Switched, Some("a"), "m-", "2 copies", "wa"),
            ("abcde", Switched, Some("a"), "mm--", "3 copies", "dea"),
            ("abc", Joined, Some("b"), "m-", "one copy", "cb"),
            ("abc", Joined, Some("b"), "mm", "2 copies", "b"),
            ("abcde", Joined, Some("c"), "mmm-", "3 copies", "ec"),
            // No step may lose the writes that an admitted host has.
            ("abc", Joined, None, "-m", "not admitted", "c"),
        ] {
            let (text, found) = shown(hosts, step, primary, peers);
            assert!(
                text.contains(words) && found == steps,
                "{hosts} {peers}: {text}: {found}"
            );
        }
    }

    #[test]
    fn a_recorded_step_advances_only_with_the_file_that_proves_it() {
        let site = crate::fixtures::Site::new("a");
        let node = site.node();
        let steps = || {
            ["stopping", "joining", "joined", "reverting", "leaving"].map(|step| {
                let record = format!(r#"{{"resource": "r0", "step": "{step}"}}"#);
                std::fs::write(record_path(node), record).unwrap();
                Progress::load(node).unwrap().unwrap().step
            })
        };
        use Step::{Adopted, Finished, Joined, Joining, Leaving, Reverting, Stopping};
        assert_eq!(steps(), [Stopping, Joining, Joined, Reverting, Leaving]);
        std::fs::write(node.meta_path(), "").unwrap();
        assert_eq!(steps(), [Adopted, Joined, Joined, Leaving, Leaving]);
        std::fs::write(finished_path(node), "").unwrap();
        assert_eq!(steps(), [Adopted, Joined, Finished, Leaving, Leaving]);
    }

    #[test]
    fn after_the_switch_only_absent_hosts_join_and_only_while_the_service_runs() {
        let mut config = crate::fixtures::Site::new("abcw").config;
        config.file = crate::config::DEFAULT_FILE.into();
        let mut status = crate::fixtures::example();
        (status.peers[0].name, status.peers[0].membership) = ("b".into(), Some(Membership::Out));
        (status.node, status.primary) = ("a".into(), None);
        for (role, under_pacemaker, hosts) in [
            (Role::Primary, false, "cwa"),
            (Role::Secondary, false, "aaa"),
            (Role::Secondary, true, "aaa"),
        ] {
            status.role = role;
            let (_, steps) =
                progress(Step::Switched, under_pacemaker).switched(&config, "a", Some(&status));
            assert_eq!(
                String::from_iter(steps.into_iter().map(|step| step.host)),
                hosts
            );
        }
        let join = progress(Step::Switched, false).join(&config, "c");
        assert_eq!(
            join.command.unwrap(),
            "echo r0 | replctl drbd join r0 --start"
        );
        for step in [Step::Prepared, Step::Finished, Step::Back] {
            assert_eq!(progress(step, false).finding(&config, "a", None), None);
        }
    }

    #[test]
    fn a_returned_host_names_both_cases_and_the_loss_last() {
        let config = crate::fixtures::Site::new("ab").config;
        let mut status = crate::fixtures::example();
        (status.node, status.primary, status.role) = ("a".into(), None, Role::Secondary);
        status.peers[0].membership = Some(Membership::Out);
        for status in [None, Some(&status)] {
            let (text, steps) = progress(Step::Switched, false).switched(&config, "a", status);
            assert!(text.contains("both sides have writes"), "{text}");
            let command = |at: usize| steps[at].command.as_deref().unwrap_or_default();
            assert!(command(0).is_empty() && command(1).contains("switch r0"));
            assert!(command(2).contains("discard r0") && steps[2].loses.is_some());
        }
    }

    #[test]
    fn an_admitted_host_reports_the_move_until_all_are_admitted_and_offers_no_loss() {
        let config = crate::fixtures::Site::new("ab").config;
        let mut status = crate::fixtures::example();
        (status.membership, status.primary) = (Some(Membership::Member), None);
        status.peers[0].membership = Some(Membership::Out);
        let joined = progress(Step::Joined, false);
        assert!(!joined.has_ended(&status));
        let finding = joined.finding(&config, "a", Some(&status)).unwrap();
        assert!(
            finding
                .text
                .contains("a is admitted, but another node is not")
        );
        assert!(finding.advice.iter().all(|step| step.loses.is_none()));
    }
}
