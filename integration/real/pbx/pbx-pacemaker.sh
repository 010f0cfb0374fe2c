# shellcheck shell=bash disable=SC2034,SC2154
# The Pacemaker setup of docs/guides/pacemaker.md and docs/guides/pbx.md, for pbx.sh. The same hosts
# also run a no-op promotable resource with its own address. Its failover time shows Pacemaker's
# share of an outage. Source this file after cluster-faults.sh.

dummy_vip=192.168.1.101

# pacemaker_joins: configures Pacemaker, and starts it on all hosts
pacemaker_joins() {
    {
        # The phone system replaces some resources, and these hosts have no systemd for the reset.
        guide_without source asterisk g_pbx reset cl_reset
        said crm pbx
        cat << END
alert trace "/usr/sbin/cluster-alert"
primitive dummy ocf:pacemaker:Stateful op monitor interval=3s role=Promoted timeout=20s on-fail=demote op monitor interval=4s role=Unpromoted timeout=20s
clone ms_dummy dummy meta promotable=true promoted-max=1 notify=true interleave=true resource-stickiness=200 failure-timeout=180s
primitive dummy_address IPaddr2 params ip=$dummy_vip cidr_netmask=24 op monitor interval=5s timeout=20s
colocation dummy_with_promoted inf: dummy_address ms_dummy:Promoted
order dummy_after_promotion Mandatory: ms_dummy:promote dummy_address:start
colocation dummy_on_the_same_host 1000: ms_dummy:Promoted ms_repl:Promoted
END
    } | sed 's|/dev/nbd|/run/host/disk|g' > "$T/cluster.crm"
    made "$T/cib.xml" "$T/cluster.crm"
    join_cluster "$T/cib.xml"
}

# beside_dummy KILLED: starts two probes, which measure the time from KILLED until a volume is
# writable and until the no-op resource's address answers
beside_dummy() {
    local n sockets=()
    for n in "${names[@]}"; do
        ! has_power "$n" || sockets+=("/proc/$(cat "$T/$n/init")/root/run/replicator/pbx/nbd.sock")
    done
    timeout 90 /usr/bin/python3 "$here/cluster.py" writable "$1" "${sockets[@]}" > "$T/writable" &
    exec_outside timeout 90 /usr/bin/python3 "$here/cluster.py" answers "$1" $dummy_vip > "$T/answers" &
}
compare_with_dummy() {
    wait_for 60 "a volume can be written" test -s "$T/writable"
    wait_for 60 "the other address answers" test -s "$T/answers"
    say "a volume can be written $(cat "$T/writable") s after the loss; the address of a resource that does nothing answers after $(cat "$T/answers") s"
}
