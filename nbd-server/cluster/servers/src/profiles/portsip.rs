//! PortSIP PBX 22. Source: `v22.x` of portsip/portsip-pbx-sh.

use crate::Bundle;

pub(super) const PORTSIP: Bundle = Bundle {
    name: "PortSIP",
    marks: &["portsip-pbx", "portsip/pbx", "portsip.callmanager"],
    container_prefix: "portsip.",
    scripts: &["pbx_ctl.sh", "dataflow_ctl.sh", "im_ctl.sh"],
    settings: &[".configure_pbx", ".configure_dataflow", ".configure_im"],
    migration_suffix: "-init.yml",
    sysctls: &[("net.ipv4.ip_unprivileged_port_start", "0")],
    firewalld_service: "portsip-pbx",
    limits: "PortSIP needs the virtual address as -a of pbx_ctl.sh run. If pbx_ctl.sh upgrade fails, \
        takes over 30 minutes or loses its host, the old version starts on the changed data. To \
        prevent that, run replctl maintenance on before an upgrade",
};
