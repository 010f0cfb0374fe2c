//! The progress of a move from DRBD, as `replctl drbd` records it in `DATA_DIR/drbd.json`.
//!
//! `repld` reports the progress as a finding. While `repld` does not run, `replctl status` prints
//! the same finding. Nothing here is an interface of this crate.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::admin::{Advice, Code, Connection, Finding, Membership, Role, Severity, Status};
use crate::config::{Config, Node, NodeRole};
use crate::host::shell::quoted;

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
    /// The node has the disks of its DRBD copy, and waits to be admitted.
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

/// Whether a node has been admitted. One that was dropped since then returns by itself.
#[must_use]
pub fn is_admitted(membership: Option<Membership>) -> bool {
    matches!(membership, Some(Membership::Member | Membership::Dropped))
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
        let stored: Stored = match std::fs::read(record_path(node)) {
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
            Step::Switched => {
                !self.under_pacemaker && status.peers.iter().all(|p| is_admitted(p.membership))
            }
            Step::Joined => is_admitted(status.membership),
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

    /// Returns a finding about the move. Its remedy is the first step.
    #[must_use]
    pub fn report(&self, severity: Severity, state: &str, advice: Vec<Advice>) -> Finding {
        let remedy = advice.first().map_or_else(String::new, |step| {
            let what = step.command.as_ref().unwrap_or(&step.text);
            format!("next on {}: {what}", step.host)
        });
        let text = format!("move from DRBD's {}: {state}", self.resource);
        Finding::new(Code::DrbdMove, severity, text, remedy).with_advice(advice)
    }

    /// Returns the finding for a step that this host has begun. `status` is `None` while `repld`
    /// does not run.
    #[must_use]
    pub fn finding(&self, config: &Config, me: &str, status: Option<&Status>) -> Option<Finding> {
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
                format!("{me} is giving up its DRBD copy; there is one copy, on the Primary"),
                vec![self.join(config, me)],
            ),
            Step::Joined => (
                format!("{me} has joined and is not admitted yet; there is one copy"),
                self.after_join(config, me, status),
            ),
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

    /// Returns the steps for a host that waits to be admitted.
    fn after_join(&self, config: &Config, me: &str, status: Option<&Status>) -> Vec<Advice> {
        let Some(status) = status else {
            return vec![self.join(config, me)];
        };
        if let Some(primary) = &status.primary {
            return vec![self.advice(config, primary, "admit the nodes", "finish")];
        }
        let ask = "no Primary is connected: follow replctl status on the host of the switch";
        let risky = |text, verb, loss: &str| {
            let step = self.advice(config, me, text, verb);
            step.confirmed(&self.resource).losing(loss)
        };
        vec![
            Advice::manual(me, ask),
            risky(
                "only if that host has gone back to DRBD, let DRBD copy its data",
                "discard",
                "this host's old copy",
            ),
            risky(
                "only if that host is lost, serve this host's old copy from DRBD",
                "switch-back --without-new-writes",
                "all writes since the switch",
            ),
        ]
    }

    fn switched(
        &self,
        config: &Config,
        me: &str,
        status: Option<&Status>,
    ) -> (String, Vec<Advice>) {
        let peer = |name: &str| status?.peers.iter().find(|peer| peer.name == name);
        let is_data = |node: &&Node| node.name != me && node.role == NodeRole::Data;
        let others = || config.nodes.iter().filter(is_data).map(|n| n.name.as_str());
        let has_copy = |name| peer(name).is_some_and(|p| is_admitted(p.membership));
        let has_joined = |name| peer(name).is_some_and(|p| p.connection == Connection::Connected);
        let finish = self.advice(config, me, "admit the other nodes", "finish");
        if others().any(has_copy) {
            let state = "switched, with a second copy, but not finished";
            return (state.to_owned(), vec![finish]);
        }
        let mut advice = Vec::new();
        if !self.under_pacemaker && status.is_none_or(|status| status.role != Role::Primary) {
            let text = "start the service, unless another host has served from DRBD meanwhile";
            advice.push(self.advice(config, me, text, "switch"));
        }
        let absent = others().filter(|name| !has_joined(name));
        advice.extend(absent.map(|name| self.join(config, name)));
        advice.push(finish);
        let state = format!("switched; only {me} has the new writes, so there is one copy");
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
        let mut status = crate::admin::tests::example();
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
        let config = crate::config::testing::Site::new("ab").config;
        let mut status = crate::admin::tests::example();
        let mut steps = |primary: Option<&str>| {
            status.primary = primary.map(str::to_owned);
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
        let config = crate::config::testing::Site::new("abw").config;
        let mut status = crate::admin::tests::example();
        for (admitted, words) in [("w", "there is one copy"), ("b", "with a second copy")] {
            status.peers[0].name = admitted.into();
            let finding = progress(Step::Switched, false).finding(&config, "a", Some(&status));
            assert!(finding.unwrap().text.contains(words), "{admitted}");
        }
    }

    #[test]
    fn a_recorded_step_advances_only_with_the_file_that_proves_it() {
        let site = crate::config::testing::Site::new("a");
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
    fn after_the_switch_only_absent_hosts_join_and_only_a_stopped_service_is_started() {
        let mut config = crate::config::testing::Site::new("abcw").config;
        config.file = crate::config::DEFAULT_FILE.into();
        let mut status = crate::admin::tests::example();
        (status.peers[0].name, status.peers[0].membership) = ("b".into(), Some(Membership::Out));
        for (role, under_pacemaker, hosts) in [
            (Role::Primary, false, "ca"),
            (Role::Secondary, false, "aca"),
            (Role::Secondary, true, "ca"),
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
}
