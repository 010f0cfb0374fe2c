#!/bin/bash
# Tests the move of three hosts from real DRBD 9 and its own agents, under Pacemaker and systemd, with the
# stand-in for PortSIP. The cluster switches, reboots, goes back, switches again, and fails over.
# nine-hosts.sh has the variables that name DRBD.
. "$(dirname "$0")/../lib.sh"
need corosync pacemakerd cibadmin crm xmllint dbus-daemon
. "$here/drbd/nine-hosts.sh"
. "$here/cluster-page.sh"
. "$here/drbd/stand-ins.sh"

mkdir "$files"/etc/{corosync,tmpfiles.d}
cat > "$files/etc/tmpfiles.d/pacemaker.conf" << 'END'
d /var/lib/corosync
d /var/lib/pacemaker 0750 hacluster haclient
d /var/log/pacemaker 0770 hacluster haclient
END
# A guest has one slow processor, so the token and the operations get more time.
sed -e '/ring1_addr/d; s/10\.0\.0\./10.77.0./; s/token: .*/token: 20000/; s/\(crypto_[a-z]*\): .*/\1: none/' \
    -e '$a system {\n  sched_rr: no\n  move_to_root_cgroup: no\n}' "$here/cluster-corosync.conf" > "$files/etc/corosync/corosync.conf"
empty_cib > "$T/cib.xml"
{
    # Pacemaker would add the cluster's name at its next election.
    resources_of portsip /dev/drbd0 /srv/pbx | sed -e 's/192\.168\.1\.100/10.77.0.100/; s/^property/& cluster-name=pbx/' \
        -e 's/^primitive pbx .*/primitive pbx systemd:calls op monitor interval=30s/'
    echo "op_defaults timeout=120s"
    # The service starts on pbx-b, because Pacemaker would choose pbx-a for a resource that it places anew.
    printf '%s\n' "node 1: pbx-a attributes standby=on" "node 2: pbx-b" "node 3: pbx-c attributes standby=on"
} | CIB_file=$T/cib.xml crm -F configure load update - > "$T/crm.log" 2>&1 || die "the stand-in for PortSIP"
xmllint --xpath //configuration "$T/cib.xml" > "$files/configuration.xml"

others=(pbx-a pbx-c)
monitor() { shows "$1" "crm_mon -1r" "${@:2}"; }
# Pacemaker sets last-lrm-refresh by itself.
configuration() { on pbx-b "cibadmin --query --scope configuration" | grep -v last-lrm-refresh; }
# pbx_runs HOST DEVICE
pbx_runs() {
    writes_on "$1" "$2"
    run "$1" "ip route get 10.77.0.254 | grep 'src 10.77.0.100'"
}

start_drbd r0 ""
for n in "${names[@]}"; do
    run "$n" "drbdadm down r0 && systemd-tmpfiles --create /etc/tmpfiles.d/pacemaker.conf && systemctl enable --now corosync pacemaker"
done
wait_for 60 "the cluster has formed" monitor pbx-b 'Online: \[ pbx-a pbx-b pbx-c \]'
run pbx-b "cibadmin --replace --scope configuration --xml-file /mnt/share/configuration.xml"
wait_for 60 "drbd-attr runs" monitor pbx-b 'drbd_attr.*Started pbx-b'
run pbx-b "crm_standby --node pbx-a --delete && crm_standby --node pbx-c --delete"
pbx_runs pbx-b /dev/drbd0
await_drbd
configuration > "$T/before.xml"
prepare_move pbx-b
say "Pacemaker serves from DRBD $(drbd_version)"

switch() {
    run pbx-b "$(step "$steps" "On this host, to check")"
    run pbx-b "$(step "$steps" "The switch")"
    pbx_runs pbx-b /dev/nbd0
}
switch
old_copies "${others[@]}" > "$T/old"
# The two other hosts still have DRBD's quorum, and a mount would promote a current copy.
refused pbx-a "Wrong medium type" "mount /dev/drbd0 /srv/pbx"
for n in "${others[@]}"; do run "$n" "$(step "$steps" "Then on every other host")"; done
say "switched"

power_off pbx-b
shut_down "${others[@]}"
boot_up "${others[@]}"
wait_for 60 "the other hosts have formed a cluster" monitor pbx-a 'Online: \[ pbx-a pbx-c \]' 'partition with quorum'
run pbx-a "crm_resource --wait"
monitor pbx-a 'Stopped: \[ pbx-a pbx-b pbx-c \]' 'datapath_fs.*Stopped' 'vip.*Stopped' || die "Pacemaker serves without pbx-b"
for n in "${others[@]}"; do run "$n" "[ ! -e /sys/block/drbd0 ]"; done
boot_up pbx-b
pbx_runs pbx-b /dev/nbd0
old_copies "${others[@]}" | cmp - "$T/old" || die "an old copy has changed"
say "the rebooted hosts do not serve their old copies, and pbx-b serves again after a power cut"

run pbx-b "$(step "$steps" "Only to go back")"
pbx_runs pbx-b /dev/drbd0
await_drbd
configuration | diff "$T/before.xml" - || die "the way back has not restored the configuration"
monitor pbx-b 'drbd_attr.*Started pbx-b' 'Promoted: \[ pbx-b \]' 'Unpromoted: \[ pbx-a pbx-c \]' && ! has_output Failed ||
    die "Pacemaker's resources are not as before"
run pbx-b "! systemctl is-enabled repld@pbx && ! systemctl is-active repld@pbx && [ ! -e /sys/block/nbd0/pid ]"
last=$(records | wc -l)
say "back on DRBD, with the old configuration"

switch
for n in "${others[@]}"; do
    # DRBD has copied the records of the first switch to this disk.
    (($(grep -acx "$last" "$T/$n/disk") > 0)) || die "the disk of $n lacks record $last"
    run "$n" "$(step "$steps" "Then on every other host")"
    run "$n" "echo r0 | $(step "$steps" "New writes have one copy")"
done
wait_for 30 "the joined hosts are connected" has_both_peers pbx-b
run pbx-b "$(step "$steps" "Finally")"
for n in "${names[@]}"; do run "$n" "rm /etc/drbd.d/r0.res"; done
wait_for 60 "Pacemaker runs all nodes" monitor pbx-b 'Promoted: \[ pbx-b \]' 'Unpromoted: \[ pbx-a pbx-c \]'
say "switched again and finished"

started() { on pbx-b "systemctl show --property=InvocationID calls"; }
before=$(started)
# The fence comes first, and the settings that it needs follow in the next round.
for warning in "fencing is off" "no clone requires unfencing"; do
    wait_for 60 "check warns: $warning" shows pbx-b "replctl check" "^WARN +pacemaker +$warning"
    run pbx-b "set -e; $(pacemaker_repairs < "$T/said.log"); crm_resource --wait"
done
wait_for 60 "check is content with Pacemaker" shows pbx-b "replctl check" '^ok +pacemaker'
[ "$(started)" = "$before" ] || die "the commands of check have restarted the service"
say "check has added the fence"

power_off pbx-b
wait_for 120 "another host serves" has_other_writer pbx-b
pbx_runs "$(writer)" /dev/nbd0
say "$(writer) serves every record after a power cut of pbx-b"
