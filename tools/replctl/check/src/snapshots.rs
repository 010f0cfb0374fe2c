//! Finds a hypervisor's agent whose snapshot can hang this host.
//!
//! An agent freezes all file systems, and thaws them after the snapshot. Both steps write to the
//! mounted volume, and so to the journal. The agents of QEMU, VMware and Azure Backup freeze the latest
//! mount first, and thaw it last, so a journal in a file is writable then. That of Hyper-V follows the
//! mount table in both steps, with the root last. It therefore waits for any file system with the journal.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use repl_base::system::processes;
use repl_base::ui::help::MANUAL_DIR;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::{Node, NodeRole};
use repl_cluster::host::bounded;
use repl_cluster::host::shell::quoted;

/// The process of Hyper-V's agent on Debian, Ubuntu and SUSE, and on RHEL.
const HYPER_V_AGENTS: [&str; 2] = ["hv_vss_daemon", "hypervvssd"];

/// Returns a problem if such an agent runs, and the journal is a file.
pub(super) fn check(node: &Node, problem: fn(Code, String) -> Problem) -> Option<Problem> {
    let journal = node.journal_path();
    let is_device = journal
        .metadata()
        .is_ok_and(|file| file.file_type().is_block_device());
    if is_device || node.role != NodeRole::Data {
        return None;
    }
    let named = |pid| Some((processes::name(pid)?, pid));
    let (agent, pid) = processes::all()
        .filter_map(named)
        .find(|(name, _)| HYPER_V_AGENTS.contains(&name.as_str()))?;
    let groups = bounded::text(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let (seen, remedy) = words(&journal, &agent, &groups);
    Some(problem(Code::RiskyHost, seen).fix(remedy))
}

/// Returns the risk and its remedy. `groups` are the agent's control groups.
fn words(journal: &Path, agent: &str, groups: &str) -> (String, String) {
    let seen = format!(
        "a checkpoint or backup by Hyper-V can hang this host while it serves, because {agent} \
         waits for the mounted volume while the file system of the journal {} is frozen",
        journal.display()
    );
    // The unit's name differs between distributions, and udev starts it even if it is disabled.
    let unit = groups
        .rsplit(['/', '\n'])
        .find(|name| name.ends_with(".service"));
    let remedy = format!(
        "turn that agent off with systemctl mask --now {}, so that a checkpoint is like a power cut; \
         or move the journal to a partition without a file system, with replctl init --journal DEVICE \
         or as in {MANUAL_DIR}/reference/disks.md under \"Snapshots of a virtual machine\"",
        quoted(unit.unwrap_or(agent))
    );
    (seen, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_names_the_unit_of_the_running_agent() {
        let groups = "0::/system.slice/hv-vss-daemon.service\n";
        let (_, remedy) = words("/journal".as_ref(), "hv_vss_daemon", groups);
        assert!(remedy.contains("systemctl mask --now hv-vss-daemon.service,"));
    }
}
