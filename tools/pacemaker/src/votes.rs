//! Corosync's votes. Pacemaker's simulation does not count them.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::programs::{ended, is_in_path};

const TOOL: &str = "corosync-quorumtool";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Votes {
    pub(crate) expected: u32,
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
        Some(Self {
            expected: number("Expected votes:")?,
            present: number("Total votes:")?,
            needed: number("Quorum:")?,
            members: text.lines().filter_map(member).collect(),
        })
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
    fn a_tool_that_cannot_run_is_not_taken_for_a_stopped_corosync() {
        let limit = Duration::from_secs(60);
        assert_eq!(Votes::shown_by("false", limit).unwrap(), None);
        assert!(Votes::shown_by("/dev/null", limit).is_err());
    }
}
