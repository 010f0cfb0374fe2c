//! Corosync's votes. Pacemaker's simulation does not count them.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::programs::{ended, is_in_path};

const TOOL: &str = "corosync-quorumtool";
pub(crate) const CONFIG_FILE: &str = "/etc/corosync/corosync.conf";
/// The command that ends Corosync's wait for all nodes, until its next start.
pub(crate) const END_WAIT: [&str; 5] = [
    "corosync-cmapctl",
    "-s",
    "quorum.cancel_wait_for_all",
    "u8",
    "1",
];

/// The settings for two hosts, and the state of the quorum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    pub(crate) is_two_node: bool,
    pub(crate) waits_for_all: bool,
    pub(crate) is_quorate: bool,
}

impl Flags {
    /// Returns the flags after Corosync's next start with `config`, because it reads `wait_for_all`
    /// only then. A text without `two_node` is not the config of this pair, and changes nothing.
    pub(crate) fn after_start(self, config: &str) -> Self {
        let value = |key: &str| {
            let mut pairs = config.lines().filter_map(|line| line.split_once(':'));
            pairs
                .find(|(name, _)| name.trim() == key)
                .map(|(_, value)| value.trim())
        };
        let waits_for_all = match value("two_node") {
            Some("1") => value("wait_for_all") != Some("0"),
            _ => self.waits_for_all,
        };
        Self {
            waits_for_all,
            ..self
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Votes {
    pub(crate) expected: u32,
    pub(crate) flags: Flags,
    present: u32,
    needed: u32,
    /// The votes of the members, by their node ids.
    members: BTreeMap<String, u32>,
}

impl Votes {
    pub(crate) fn ask(limit: Duration) -> Result<Self, Failure> {
        Self::shown_by(TOOL, limit)?.ok_or_else(|| failed!("{TOOL} shows no votes"))
    }

    /// Like [`Self::ask`], but returns `None` on a host where Corosync is absent or stopped.
    pub(crate) fn if_running(limit: Duration) -> Result<Option<Self>, Failure> {
        match is_in_path(TOOL) {
            true => Self::shown_by(TOOL, limit),
            false => Ok(None),
        }
    }

    fn shown_by(tool: &str, limit: Duration) -> Result<Option<Self>, Failure> {
        // The exit code is not 0 without a quorum. `-i` avoids the lookup of names.
        let answer = ended(Command::new(tool).args(["-s", "-i"]), limit)?;
        Ok(Self::parse(&String::from_utf8_lossy(&answer.stdout)))
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let number = |key| {
            let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
            rest.split_whitespace().next()?.parse().ok()
        };
        let member = |line: &str| {
            let mut numbers = line.split_whitespace().map(|word| word.parse::<u32>().ok());
            Some((numbers.next()??.to_string(), numbers.next()??))
        };
        let flags = text.lines().find_map(|line| line.strip_prefix("Flags:"));
        let has = |flag| flags.is_some_and(|all| all.split_whitespace().any(|one| one == flag));
        Some(Self {
            expected: number("Expected votes:")?,
            flags: Flags {
                is_two_node: has("2Node"),
                waits_for_all: has("WaitForAll"),
                is_quorate: has("Quorate"),
            },
            present: number("Total votes:")?,
            needed: number("Quorum:")?,
            members: text.lines().filter_map(member).collect(),
        })
    }

    /// Whether one of two hosts lacks quorum only because it has not seen the other since its start.
    pub(crate) fn waits_for_absent(&self) -> bool {
        self.flags.is_two_node && self.flags.waits_for_all && !self.flags.is_quorate
    }

    pub(crate) fn suffice_without(&self, node_id: &str) -> bool {
        self.present >= self.needed + self.members.get(node_id).unwrap_or(&0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_can_spare_a_host_only_with_the_vote_of_its_qdevice() {
        for (qdevice, can_spare) in [(1, true), (0, false)] {
            let text = format!(
                "Quorum provider:  corosync_votequorum\nExpected votes:   3\nTotal votes:      {}\n\
                 Quorum:           2  \n\n    Nodeid      Votes    Qdevice Name\n\
                 1          1    A,V,NMW 10.0.0.1 (local)\n 2          1    A,V,NMW 10.0.0.2\n\
                 0          {qdevice}            Qdevice\n",
                2 + qdevice
            );
            let votes = Votes::parse(&text).unwrap();
            assert_eq!(
                ["2", "7"].map(|id| votes.suffice_without(id)),
                [can_spare, true]
            );
        }
        assert_eq!(Votes::parse(""), None);
    }

    #[test]
    fn only_one_of_two_hosts_without_quorum_waits_for_the_other() {
        for (flags, waits) in [
            ("2Node WaitForAll ", true),
            ("2Node Quorate WaitForAll ", false),
            ("WaitForAll ", false),
            ("2Node ", false),
        ] {
            let text = format!(
                "Expected votes:   2\nTotal votes:      1\nQuorum:           1 Activity blocked\n\
                 Flags:            {flags}\n"
            );
            assert_eq!(Votes::parse(&text).unwrap().waits_for_absent(), waits);
        }
    }

    #[test]
    fn the_file_decides_whether_the_next_start_waits() {
        for (config, now, then) in [
            ("two_node: 1\r\n\twait_for_all : 0\r\n", true, false),
            ("two_node: 1\n# wait_for_all: 0\n", false, true),
            ("", false, false),
            ("", true, true),
        ] {
            let flags = Flags {
                waits_for_all: now,
                ..Flags::default()
            };
            assert_eq!(flags.after_start(config).waits_for_all, then, "{config}");
        }
    }

    #[test]
    fn a_tool_that_cannot_run_is_not_taken_for_a_stopped_corosync() {
        let limit = Duration::from_secs(60);
        assert_eq!(Votes::shown_by("false", limit).unwrap(), None);
        assert!(Votes::shown_by("/dev/null", limit).is_err());
    }
}
