//! The certificates of a node that `repl-witness` runs: its enrolment, and their renewal.

use nbd_server::config::{Config, Node};
use nbd_server::tls::identity::replctl;
use nbd_server::witness::{self, Enrolment};

use crate::Failure;
use crate::ui::output::print;

/// Prints the enrolment, which is the input of `repl-witness add`.
pub fn enrol(config: &Config, node: &Node) -> Result<(), Failure> {
    let witness = config.repl_witness().ok_or_else(|| {
        usage!(
            "{} has no node with daemon = \"repl-witness\": add it first",
            config.file.display()
        )
    })?;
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
    let uses_secret = |witness: &&Node| config.tls.files(&witness.name).is_none();
    let Some(witness) = config.repl_witness().filter(uses_secret) else {
        return;
    };
    let enrolment = Enrolment::issue(config, node, witness);
    if let Err(why) = enrolment.and_then(|new| witness::renew(config, node, witness, &new)) {
        let name = &witness.name;
        eprintln!("replctl: warning: the certificates of {name} were not renewed: {why}");
    }
}
