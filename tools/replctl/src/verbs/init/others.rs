//! Detects whether another host of the resource is already set up.

use std::time::Duration;

use repl_base::Failure;
use repl_base::nodes::queries::ask_each;
use repl_cluster::admin::lookup;
use repl_cluster::config::{Config, Node};

/// How long another host may take to accept a connection.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Refuses to create a secret if another node already listens. Hosts with different secrets cannot
/// connect.
pub(super) fn refuse_second_secret(config: &Config, me: &Node) -> Result<(), Failure> {
    // `repl-witness` listens before it has any cluster.
    let others = config
        .nodes
        .iter()
        .filter(|node| node.name != me.name && !node.runs_repl_witness());
    let listening = ask_each(others, |node| {
        lookup::connect(node, &lookup::Choice::default(), TIMEOUT)
            .is_ok()
            .then_some(node)
    });
    match listening.into_iter().flatten().next() {
        None => Ok(()),
        Some(node) => Err(failed!(
            "{} is already set up, and this host needs the same secret: run the command that \
             `replctl init` printed there, or add `--secret -` and paste the secret that \
             `replctl certs new` prints on {}",
            node.name,
            node.name
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_node_that_listens_bars_a_new_secret() {
        let site = repl_testing::Site::new("abw");
        let listen =
            |node: usize| std::net::TcpListener::bind(site.config.nodes[node].address).unwrap();
        let _own = listen(0);
        assert!(refuse_second_secret(&site.config, site.node()).is_ok());
        let _witness = listen(2);
        assert!(refuse_second_secret(&site.config, site.node()).is_err());
    }
}
