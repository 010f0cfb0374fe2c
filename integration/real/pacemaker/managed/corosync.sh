# shellcheck shell=bash disable=SC2154
# A Pacemaker that does not start at boot, and one whose Corosync is behind a firewall, are named.
run "$standby" "systemctl disable pacemaker"
expect "$standby" 0 "replctl check" "Pacemaker does not start at boot"
run "$standby" "systemctl enable corosync pacemaker"

nft_on_standby() { nsenter -t "$(< "$T/$standby/init")" -n nft "$@" || die "nft"; }
nft_on_standby -f - <<< "table inet own { chain in { type filter hook input priority 0; iif lo accept; udp dport 5404-5412 drop; }; }"
wait_for 40 "the verdict names Corosync" gives "$active" 0 "replctl status --all" "Corosync on $standby reaches no majority"
nft_on_standby delete table inet own
