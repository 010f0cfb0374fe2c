//! Finds a network that Corosync uses, and replication does not.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use repl_cluster::admin::Problem;
use repl_cluster::config::{Config, Node};
use repl_cluster::host::bounded;
use repl_cluster::tls::identity::replctl;
use repl_service::update_step;

const COROSYNC: &str = "/etc/corosync/corosync.conf";

pub(crate) fn step(config: &Config, node: &Node) -> Option<Problem> {
    if !repl_cluster::node::pacemaker::manages(node) || !node.spare_addresses().is_empty() {
        return None;
    }
    let settings = match bounded::text(COROSYNC) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Some(Problem::unchecked(COROSYNC, error));
        }
        read => read.ok()?,
    };
    let ip = other_ring(&settings, node.address.ip())?;
    let remedy = format!(
        "add spare_addresses = [\"{}\"] to the [[node]] of {}, and likewise for the other hosts; \
         open that port between them, and run {} adjust --all",
        SocketAddr::new(ip, node.address.port()),
        node.name,
        replctl(config)
    );
    let seen = "replication lacks Corosync's second network, so one dead cable can get a host \
                fenced";
    Some(update_step::new(seen).fix(remedy))
}

/// Returns another address of the Corosync node that has the address `own`.
fn other_ring(corosync: &str, own: IpAddr) -> Option<IpAddr> {
    corosync.split('}').find_map(|block| {
        let pairs = block
            .lines()
            .filter_map(|line| line.trim().split_once("_addr:"));
        let rings = pairs.filter(|(key, _)| key.starts_with("ring"));
        let ips: Vec<IpAddr> = rings.flat_map(|(_, ip)| ip.trim().parse()).collect();
        ips.iter()
            .copied()
            .find(|ip| *ip != own && ips.contains(&own))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_ring_of_this_host_counts() {
        let text = "node {\n ring0_addr: 10.0.0.1\n ring1_addr: fd00::1\n}\n\
                    node {\n ring0_addr: 10.0.0.2\n # ring1_addr: fd00::2\n}";
        assert_eq!(
            other_ring(text, [10, 0, 0, 1].into()),
            "fd00::1".parse().ok()
        );
        assert_eq!(other_ring(text, [10, 0, 0, 2].into()), None);
    }
}
