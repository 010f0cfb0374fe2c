#!/bin/bash
# Follows "Two hosts and a power fence" of docs/guides/pacemaker.md on the hosts of managed.sh, and
# then runs the situations in the folder power-fence.
#
#   integration/real/pacemaker/power-fence.sh [--list | SITUATION...]
#
#   DEBIAN, CLUSTER_SHELL  as in managed.sh
#   FAULTS=N TEST_SEED=S   the number and the first seed of the situation "faults"
LAYOUT=pair
. "$(dirname "$0")/../lib.sh"
. "$here/situations.sh"
. "$here/pacemaker/managed-site.sh"
. "$here/pacemaker/power-switch.sh"
need_root

set_up() {
    boot_machines
    start_switch
    start_corosync
    create_disk
    expect pbx-a 1 "$(block sh crm | adapted | head -n 1)" "$remedies"
    typed pbx-a power
    configure
}
remedies='add a witness, or a power fence under Pacemaker'

# Fails if a service has written again after a later start of the service had begun to write.
has_had_one_writer() {
    ! cut -d ' ' -f 3 "$T/storage/acks" | uniq | sort | uniq -d | grep . || die "two hosts have written at once"
}
# serves_alone HOST: whether it serves, and its verdict shows the other host as lost
serves_alone() { serves "$1" && gives "$1" 1 "replctl status --all --json > /dev/null; replctl status --all; false" "^pbx is degraded: $1 serves"; }
cut_links() { cut_cable "$1" replication && cut_cable "$1" phones; }
# block_replication add|del HOST: drops the traffic of repld on both networks, and leaves Corosync's
block_replication() { run "$2" "for port in sport dport; do ip rule $1 ipproto 6 \$port 7789 blackhole || exit; done"; }

run_situations "$@"
