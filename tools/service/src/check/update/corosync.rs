//! Finds the settings of a cluster under Pacemaker that follow an older guide.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use nbd_server::config::{Config, Node};
use roxmltree::Document;

use super::section::add_spare;
use crate::update_step::Step;

const CIB: &str = "/var/lib/pacemaker/cib/cib.xml";
const COROSYNC: &str = "/etc/corosync/corosync.conf";
const FENCE_SECONDS_DEFAULT: u64 = 60;
/// The guide's value.
const FAILURE_SECONDS: u64 = 180;

pub(super) fn steps(config: &Config, node: &Node) -> Vec<Step> {
    if !nbd_server::pacemaker::manages(node) {
        return Vec::new();
    }
    let cib = fs::read_to_string(std::env::var_os("CIB_file").unwrap_or(CIB.into()));
    let mut steps = Vec::from_iter(cib.ok().and_then(|xml| failure_timeout(&xml)));
    if node.spare_addresses().is_empty()
        && let Ok(corosync) = fs::read_to_string(COROSYNC)
        && let Some(ip) = other_ring(&corosync, node.address.ip())
    {
        let remedy = add_spare(config, node, SocketAddr::new(ip, node.address.port()));
        steps.push(Step::by_hand(format!(
            "replication lacks Corosync's second network, so one dead cable can get a host fenced: {remedy}"
        )));
    }
    steps
}

fn seconds(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
    match unit.trim() {
        "ms" | "msec" => Some(number / 1000),
        "" | "s" | "sec" => Some(number),
        "m" | "min" => number.checked_mul(60),
        "h" | "hr" => number.checked_mul(3600),
        _ => None,
    }
}

/// Pacemaker forgets a failure that expires during a fence, a start or a stop.
fn failure_timeout(xml: &str) -> Option<Step> {
    let cib = Document::parse(xml).ok()?;
    let value = |section: &str, name| {
        let section = cib.descendants().find(|e| e.has_tag_name(section))?;
        let pair = section
            .descendants()
            .find(|e| e.attribute("name") == Some(name))?;
        seconds(pair.attribute("value")?)
    };
    let actions = cib
        .descendants()
        .filter(|e| e.has_tag_name("op") && e.attribute("name") != Some("monitor"));
    let fence = value("crm_config", "stonith-timeout").unwrap_or(FENCE_SECONDS_DEFAULT);
    let longest = actions
        .filter_map(|op| seconds(op.attribute("timeout")?))
        .fold(fence, u64::max);
    let found = value("rsc_defaults", "failure-timeout").filter(|s| (1..=longest).contains(s))?;
    let wanted = longest.saturating_add(longest / 2).max(FAILURE_SECONDS);
    Some(Step::run(
        format!("with failure-timeout={found}s, Pacemaker can show a dead service as started"),
        format!("crm_attribute --type rsc_defaults --name failure-timeout --update {wanted}s"),
    ))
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
    fn a_failure_must_outlast_every_action_but_a_monitor() {
        for (failure, start, wanted) in [
            ("60s", "20s", Some("180s")),
            ("2min", "120", Some("180s")),
            ("180s", "10m", Some("900s")),
            ("180s", "120s", None),
            ("0", "120s", None),
        ] {
            let step = failure_timeout(&format!(
                "<cib><op name='start' timeout='{start}'/><op name='monitor' timeout='24h'/>\
                 <rsc_defaults><nvpair name='failure-timeout' value='{failure}'/></rsc_defaults></cib>"
            ));
            let command = step.and_then(|step| step.command);
            assert_eq!(
                command.as_ref().and_then(|line| line.rsplit(' ').next()),
                wanted
            );
        }
        assert_eq!(failure_timeout("<cib/>"), None);
    }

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
