//! Finds a hypervisor's agent whose snapshot can hang this host.
//!
//! An agent freezes all file systems, and thaws them after the snapshot. Both steps write to the
//! mounted volume, and so to the journal. The agents of QEMU, VMware and Azure Backup freeze the latest
//! mount first, and thaw it last, so a journal in a file is writable then. That of Hyper-V follows the
//! mount table in both steps, with the root last. It therefore waits for any file system with the journal.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use nbd_server::admin::Code;
use nbd_server::config::Node;
use nbd_server::internal::admin::Problem;
use repl_base::system::processes;
use repl_base::ui::help::MANUAL_DIR;

/// The process of Hyper-V's agent on Debian, Ubuntu and SUSE, and on RHEL.
const HYPER_V_AGENTS: [&str; 2] = ["hv_vss_daemon", "hypervvssd"];

/// Returns a warning if such an agent runs, and the journal is a file.
pub(super) fn check(node: &Node) -> Option<Problem> {
    let journal = node.journal_path();
    let is_device = journal
        .metadata()
        .is_ok_and(|file| file.file_type().is_block_device());
    if is_device {
        return None;
    }
    risk(&journal, processes::all().filter_map(processes::name))
}

fn risk(journal: &Path, mut running: impl Iterator<Item = String>) -> Option<Problem> {
    let agent = running.find(|name| HYPER_V_AGENTS.contains(&name.as_str()))?;
    let seen = format!(
        "a checkpoint or backup by Hyper-V can hang this host while it serves, because {agent} \
         waits for the mounted volume while the file system of the journal {} is frozen",
        journal.display()
    );
    let remedy = format!(
        "move the journal to a partition without a file system, as in \
         {MANUAL_DIR}/reference/disks.md under \"Snapshots of a virtual machine\""
    );
    Some(Problem::warning(Code::RiskyHost, seen).fix(remedy))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_agent_of_hyper_v_is_named() {
        let risk = |names: &str| super::risk("/j".as_ref(), names.split(' ').map(str::to_owned));
        assert_eq!(risk("qemu-ga vmtoolsd waagent hv_kvp_daemon"), None);
        assert!(
            risk("sshd hypervvssd")
                .unwrap()
                .seen
                .contains("because hypervvssd waits")
        );
    }
}
