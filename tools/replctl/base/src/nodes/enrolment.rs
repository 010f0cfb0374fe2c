//! The certificates of a node that `repl-witness` runs: its enrolment, and their renewal.

use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::tls::identity::{issued, replctl};
use repl_cluster::witness::enrolment::{self, Enrolment};

use super::witness_secret;
use crate::Failure;
use crate::ui::output::print;

/// Prints the input of `repl-witness add`, or that of `replctl certs join` for a witness with `repld`.
pub fn enrol(config: &Config, node: &Node, name: Option<&str>) -> Result<(), Failure> {
    let mut witnesses = config.nodes.iter().filter(|n| n.role == NodeRole::Witness);
    let witness = match name {
        Some(name) => witnesses.find(|witness| witness.name == name),
        None => config.repl_witness().or(witnesses.next()),
    };
    let witness = witness.ok_or_else(|| {
        let which = name.map(|name| format!(" {name:?}")).unwrap_or_default();
        usage!(
            "{} has no witness{which}: add it first",
            config.file.display()
        )
    })?;
    if !witness.runs_repl_witness() {
        return print(&witness_secret::issue(config, node, witness)?).map(drop);
    }
    let enrolment = Enrolment::issue(config, node, witness).map_err(Failure::Failed)?;
    print(&enrolment.text()).map(drop)
}

/// Returns the command that enrols the cluster with its witness.
pub fn enrol_command(config: &Config, witness: &Node) -> String {
    let (replctl, host) = (replctl(config), witness.host());
    format!("{replctl} certs witness | ssh {host} repl-witness add")
}

/// Gives the witness a certificate from each secret of this host, and withdraws all others. Does
/// nothing without such a witness, or if it has certificate files.
///
/// A failure is only reported: `certs roll` renews again on each host, and `--finish` checks.
pub(crate) fn renew(config: &Config, node: &Node) {
    let has_secret = matches!(issued(config, node), Ok(None));
    let uses_secret = |witness: &&Node| has_secret && config.tls.files(&witness.name).is_none();
    let Some(witness) = config.repl_witness().filter(uses_secret) else {
        return;
    };
    let enrolment = Enrolment::issue(config, node, witness);
    if let Err(why) = enrolment.and_then(|new| enrolment::renew(config, node, witness, &new)) {
        let name = &witness.name;
        eprintln!("replctl: warning: the certificates of {name} were not renewed: {why}");
    }
}
