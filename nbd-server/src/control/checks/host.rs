//! Probes for changes on the host that `repld` would notice only when it is too late: a lost IP
//! address, and a program of the config that can no longer run. Also reports a move from DRBD.

use std::io;
use std::path::Path;
use std::time::Duration;

use repl_cluster::admin::{Problem, faults, path_faults};
use repl_cluster::config::{NodeRole, programs};
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::host::{net, program};
use repl_cluster::node::migration::{self, Progress};
use repl_cluster::node::sandbox;

use super::unknown::keeping_last;
use crate::control::common::{Probes, Subject};

const PERIOD: Duration = Duration::from_secs(2);

/// Starts the probes.
pub(super) fn watch(probes: &Probes) {
    probes.start("address", PERIOD, addresses);
    probes.follow("programs", PERIOD, program_files, missing_programs);
    probes.follow(
        "drbd",
        PERIOD,
        drbd_file,
        keeping_last("the record of the move from DRBD", drbd_move),
    );
}

fn program_files(subject: &Subject, watch: &PathWatch) {
    programs::in_config(&subject.config).for_each(|(_, path)| watch.add_file(path));
}

fn drbd_file(subject: &Subject, watch: &PathWatch) {
    watch.add_file(&migration::record_path(&subject.node));
}

/// Reports an unfinished move from DRBD. Its end is noted, so that a node that is dropped years
/// later does not bring the finding back.
fn drbd_move(subject: &Subject) -> io::Result<Option<Problem>> {
    let Some(progress) = Progress::load(&subject.node)? else {
        return Ok(None);
    };
    if progress.has_ended(&subject.status) {
        // If this fails, the next run tries again.
        let _ = std::fs::File::create(migration::finished_path(&subject.node));
        return Ok(None);
    }
    Ok(progress.finding(&subject.config, &subject.node.name, Some(&subject.status)))
}

/// A listening socket survives the removal of its address, so only a new one shows the loss.
/// While the host has another address of the node, its peers report the lost path.
fn addresses(subject: &Subject) -> Vec<Problem> {
    let (node, file) = (&subject.node, &subject.config.file);
    let lost = Vec::from_iter(node.addresses().filter(|address| net::is_absent(*address)));
    if lost.len() == node.addresses().count() {
        return vec![faults::address_lost(&node.name, node.address.ip(), file)];
    }
    let missing =
        |address: &std::net::SocketAddr| path_faults::address_missing(&node.name, address.ip());
    lost.iter().map(missing).collect()
}

fn missing_programs(subject: &Subject) -> Vec<Problem> {
    let (node, name) = (&subject.node, &subject.node.name);
    // A witness never runs the service. On a data node the service runs outside the sandbox of
    // `repld`, which may hide its file from this check.
    let can_check = |(key, path): &(&str, &Path)| {
        *key != programs::FAILOVER_KEY || node.role == NodeRole::Data && !sandbox::may_hide(path)
    };
    let fault = |(key, path)| {
        let cause = program::check(path).err()?;
        Some(faults::no_program(name, key, &cause))
    };
    let programs = programs::in_config(&subject.config);
    programs.filter(can_check).filter_map(fault).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_cluster::admin::Membership;

    #[test]
    fn the_finding_of_a_finished_move_does_not_return_when_a_node_leaves() {
        let bench = crate::control::testing::Bench::new(2);
        let mut subject = bench.subject();
        let record = r#"{"resource": "r0", "step": "switched"}"#;
        std::fs::write(migration::record_path(&subject.node), record).unwrap();
        for (membership, is_reported) in [
            (Membership::Joining, true),
            (Membership::Member, false),
            (Membership::Out, false),
        ] {
            subject.status.peers[0].membership = Some(membership);
            assert_eq!(
                drbd_move(&subject).unwrap().is_some(),
                is_reported,
                "{membership}"
            );
        }
    }

    #[test]
    fn the_service_s_program_is_checked_only_on_a_data_node_that_can_see_it() {
        let bench = crate::control::testing::Bench::new(1);
        for (role, dir, findings) in [
            (NodeRole::Data, "", 2),
            (NodeRole::Witness, "", 1),
            (NodeRole::Data, "/home", 1),
            (NodeRole::Data, "/var/tmp", 1),
        ] {
            let command = format!("command = '{dir}/nonexistent/program'\n");
            let mut subject = bench.subject();
            subject.config = bench
                .site
                .with(&format!("[failover]\n{command}[notify]\n{command}"))
                .into();
            subject.node.role = role;
            assert_eq!(
                missing_programs(&subject).len(),
                findings,
                "{role:?}, {dir}"
            );
        }
    }
}
