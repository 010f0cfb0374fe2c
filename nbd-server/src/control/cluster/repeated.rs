//! The findings that the Primary gets from the reports of other nodes.

use repl_cluster::admin::verdict::rules::{Host, Pair, settings};
use repl_cluster::admin::{Code, Problem, Role, Status, faults};
use repl_cluster::config::Config;

pub(super) fn findings(config: &Config, own: &Status, peers: &[&Status]) -> Vec<Problem> {
    let is_followed = |peer: &&&Status| own.role == Role::Primary && own.reaches(&peer.node);
    let peers = peers.iter().filter(is_followed);
    let mut found: Vec<_> = peers
        .filter_map(|peer| witness_disk(config, peer).or_else(|| unprotected(config, own, peer)))
        .collect();
    // Two standbys show the same fault of the Primary.
    found.dedup();
    found
}

/// `repl-witness` has neither metrics nor `[notify]`. It may be a stranger's, so it must neither call
/// this node down, nor suggest commands for another host.
fn witness_disk(config: &Config, peer: &Status) -> Option<Problem> {
    let witness = config
        .repl_witness()
        .filter(|witness| witness.name == peer.node)?;
    let finding = peer
        .findings
        .iter()
        .find(|finding| finding.is(Code::WitnessDisk))?;
    Some(faults::reported_witness_disk(&witness.name, &finding.text))
}

/// A host without `[service]` cannot tell that it lacks the section.
fn unprotected(config: &Config, own: &Status, peer: &Status) -> Option<Problem> {
    let (active, standby) = (Host::of(config, own)?, Host::of(config, peer)?);
    let pair = Pair {
        config,
        active,
        standby,
    };
    let mut rules = [settings::not_joined, settings::bypassed].into_iter();
    let found = rules.find_map(|rule| rule(pair).ok()?)?;
    Some(found.sparing())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::scene::Scene;
    use repl_cluster::host::disk_probe::{Cause, Fault};

    #[test]
    fn only_a_primary_that_is_connected_to_the_witness_repeats_its_finding() {
        let mut scene = Scene::new("abx");
        let mut witness = scene.report("x").clone();
        witness.findings.push(faults::witness_disk(
            "x",
            &Fault {
                path: "/d".into(),
                cause: Cause::ReadOnly,
            },
        ));
        let config = scene.config.clone();
        let count = |own: &Status| findings(&config, own, &[&witness]).len();
        assert_eq!((count(scene.report("a")), count(scene.report("b"))), (1, 0));
        scene.cut("a", "x");
        assert_eq!(count(scene.report("a")), 0);
    }
}
