//! Knows which fence agents end their target (F5).
//!
//! To Pacemaker, a successful fence means that the target runs no resources. `repld` is no resource,
//! so only the end of the whole host counts here. The lists follow the sources of fence-agents 4.12
//! to 4.17, and of cluster-glue 1.0.

/// The agents that cut the power of a machine or destroy a virtual one, and report a failure to do so.
#[rustfmt::skip]
const HARD: [&str; 70] = [
    // Management boards.
    "fence_alom", "fence_amt", "fence_amt_ws", "fence_bladecenter", "fence_cisco_ucs", "fence_drac",
    "fence_drac5", "fence_hds_cb", "fence_hpblade", "fence_ibmblade", "fence_idrac", "fence_ilo",
    "fence_ilo2", "fence_ilo3", "fence_ilo3_ssh", "fence_ilo4", "fence_ilo4_ssh", "fence_ilo5",
    "fence_ilo5_ssh", "fence_ilo_moonshot", "fence_ilo_mp", "fence_ilo_ssh", "fence_imm",
    "fence_intelmodular", "fence_ipmilan", "fence_ipmilanplus", "fence_ironic", "fence_redfish",
    "fence_rsa", "fence_rsb", "external/ipmi",
    // Switched sockets.
    "fence_apc", "fence_apc_snmp", "fence_cdu", "fence_cyberpower_ssh", "fence_eaton_snmp",
    "fence_eaton_ssh", "fence_emerson", "fence_eps", "fence_ipdu", "fence_lindypdu", "fence_netio",
    "fence_powerman", "fence_raritan", "fence_raritan_px3", "fence_tripplite_snmp", "fence_wti",
    // Hypervisors and clouds.
    "fence_aliyun", "fence_azure_arm", "fence_docker", "fence_hetzner_cloud", "fence_ibm_powervs",
    "fence_ibmz", "fence_ldom", "fence_lpar", "fence_nutanix_ahv", "fence_ovm", "fence_pve",
    "fence_rhevm", "fence_vbox", "fence_virsh", "fence_virt", "fence_vmware", "fence_vmware_rest",
    "fence_vmware_soap", "fence_vmware_vcloud", "fence_xenapi", "fence_xvm", "fence_zvmip",
    "external/vcenter",
];
/// The agents that can shut their target down, and then wait until it is off.
const SOFT: [&str; 4] = ["fence_aws", "fence_gce", "fence_ibm_vpc", "fence_openstack"];
/// It succeeds only on a message from the crash kernel, so it never fences a host without power.
pub const KDUMP: &str = "fence_kdump";
/// The name that Pacemaker gives SBD's watchdog among the devices.
pub const WATCHDOG: &str = "watchdog";

/// The agents that can succeed while their target runs, and how.
const HARMLESS: [(&[&str], &str); 5] = [
    (
        &["fence_crosslink", "fence_heuristics_ping"],
        "only sends pings",
    ),
    (
        &["fence_dummy", "null", "external/ssh", "ssh", "suicide"],
        "succeeds without cutting the power",
    ),
    (
        &["fence_sbd", "external/sbd", "fence_watchdog", WATCHDOG],
        "succeeds also while sbd is stopped there, as it is together with Corosync",
    ),
    (
        &["fence_aws_vpc_net", "fence_compute", "fence_evacuate"],
        "only isolates the host",
    ),
    (
        &[
            "fence_brocade",
            "fence_cisco_mds",
            "fence_ifmib",
            "fence_mpath",
            "fence_repl",
            "fence_sanbox2",
            "fence_scsi",
        ],
        "only takes a disk or a port from the host",
    ),
];

/// The reason why a device's success does not show that its target has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Doubt {
    /// The reason, worded to follow the device's name.
    pub reason: String,
    /// Whether an admin who knows the device may overrule it.
    pub can_vouch: bool,
    /// The parameter that is the cause, if one is.
    pub parameter: Option<String>,
}

/// Returns `None` if each success of `agent` with these parameters has ended its target.
#[must_use]
pub fn doubt(agent: &str, parameters: &[(&str, &str)]) -> Option<Doubt> {
    let found = |reason: &str, can_vouch, parameter: Option<&str>| Doubt {
        reason: reason.to_owned(),
        can_vouch,
        parameter: parameter.map(str::to_owned),
    };
    if let Some((_, reason)) = HARMLESS.iter().find(|(all, _)| all.contains(&agent)) {
        return Some(found(reason, false, None));
    }
    let of_parameter = |(name, value): &(&str, &str)| {
        let word = value.to_ascii_lowercase();
        let is_on = ["1", "yes", "on", "true"].contains(&word.as_str());
        // The agents take both spellings.
        let (effect, can_vouch) = match name.replace('-', "_").as_str() {
            "network_fencing" if is_on => ("only isolates the host", false),
            "pcmk_reboot_action" | "pcmk_off_action" | "action"
                if !["off", "reboot"].contains(&word.as_str()) =>
            {
                ("cuts no power", false)
            }
            "missing_as_off" if is_on => ("succeeds if it finds no host", true),
            "earlyexit" if is_on => ("does not wait for the reset", true),
            _ => return None,
        };
        let reason = format!("{effect} with {name}={value}");
        Some(found(&reason, can_vouch, Some(name)))
    };
    let is_known = HARD.contains(&agent) || SOFT.contains(&agent) || agent == KDUMP;
    let reason = format!("has the agent {agent}, which is not known to end a host");
    let unknown = (!is_known).then(|| found(&reason, true, None));
    let all = parameters.iter().filter_map(of_parameter).chain(unknown);
    all.min_by_key(|doubt| doubt.can_vouch)
}

/// Whether a fence by `agent` may be a shutdown, in which Pacemaker on the target takes part.
#[must_use]
pub fn may_shut_down(agent: &str) -> bool {
    !HARD.contains(&agent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_agent_counts_unless_a_parameter_takes_its_effect_away() {
        for (agent, parameter, can_vouch) in [
            ("fence_ipmilan", ("method", "cycle"), None),
            ("fence_aws", ("pcmk_reboot_action", "off"), None),
            (KDUMP, ("timeout", "60"), None),
            ("fence_azure_arm", ("network-fencing", "false"), None),
            ("fence_azure_arm", ("network-fencing", "on"), Some(false)),
            ("fence_azure_arm", ("network_fencing", "True"), Some(false)),
            ("fence_ipmilan", ("pcmk_reboot_action", "diag"), Some(false)),
            ("fence_crosslink", ("timeout", "5"), Some(false)),
            ("external/ssh", ("hostlist", "a b"), Some(false)),
            ("fence_sbd", ("devices", "/dev/sdc"), Some(false)),
            ("fence_mine", ("pcmk_off_action", "status"), Some(false)),
            ("fence_mine", ("ip", "10.1.0.1"), Some(true)),
            ("fence_virsh", ("missing_as_off", "1"), Some(true)),
            ("fence_gce", ("earlyexit", "yes"), Some(true)),
        ] {
            let found = doubt(agent, &[parameter]).map(|doubt| doubt.can_vouch);
            assert_eq!(found, can_vouch, "{agent} {parameter:?}");
        }
    }
}
