#!/bin/bash
# shellcheck disable=SC2034,SC2154 # the sourced files use and set variables
# Runs two hosts under Pacemaker, in namespaces. The stand-in for VitalPBX leaves DRBD with "replctl
# drbd switch", and gets the manual's QDevice and fencing. The cluster then loses the link between
# its hosts, its witness, and its active host.
#
#   POWER_FENCE=1  the cluster has a power fence instead of a third machine, and loses each host
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/cluster-hosts.sh"
. "$here/cluster-install.sh"
. "$here/pacemaker/cluster-compare.sh"
. "$here/drbd/stand-ins.sh"
. "$here/drbd/steps.sh"
need_root
need corosync corosync-qdevice corosync-qnetd pacemakerd crm pcs drbdadm nbdfuse losetup mkfs.xfs
[ -e /dev/fuse ] || skip "no /dev/fuse"
scratch
chmod 755 "$T"
names=(pbx-a pbx-b) pgbin=/nonexistent config=$T/pbx.toml
network

# The switch's namespace acts as the third machine.
outside ip address add 10.0.0.3/24 dev br0
start_witness() {
    exec_outside "$bin/repl-witness" --dir "$T/witness" serve >> "$T/witness.log" 2>&1 &
    node_pid[witness]=$!
    exec_outside unshare -m sh -c 'mount -t tmpfs tmpfs /run && mkdir /run/corosync-qnetd && exec corosync-qnetd -f -s off' >> "$T/qnetd.log" 2>&1 &
    node_pid[qnetd]=$!
}
has_witness() { [ -z "${POWER_FENCE:-}" ]; }
! has_witness || start_witness

touch "$config"
lay_out
rm "$config"
# "drbd switch" checks that it could start repld.
ln -s "$bin/repld" "$T/usr/sbin/"
ln -sf "$config" "$T/pbx.secret" "$T/etc/replicator/"
disks=()
for n in "${names[@]}"; do
    new_disk "$n"
    disks+=("$loop")
done
mkfs.xfs -q -d size=320m "${disks[0]}" || die "mkfs.xfs"
fake_drbd "$T/drbd" 8.4.11 "${disks[@]}"
mkdir -p "$T/usr/lib/ocf/resource.d/linbit"
OCF_ROOT=/usr/lib/ocf /usr/lib/ocf/resource.d/linbit/drbd meta-data > "$T/drbd/agent.xml" || die "DRBD's agent"
cat > "$T/usr/lib/ocf/resource.d/linbit/drbd" << END
#!/bin/sh
case \$1 in
    meta-data) exec cat '$T/drbd/agent.xml' ;;
    promote) touch '$T/drbd'/\$(hostname).primary ;;
    demote | stop) rm -f '$T/drbd'/\$(hostname).primary ;;
esac
exec /usr/lib/ocf/resource.d/pacemaker/Stateful "\$@"
END
chmod 755 "$T/usr/lib/ocf/resource.d/linbit/drbd"

names+=(pbx-w)
configure_corosync
unset 'names[2]'
# Replace the third node with the guide's QDevice. The QDevice has no
# certificates here.
quorum=$(< "$here/cluster-qdevice.conf")
has_witness || quorum=$'quorum {\n  provider: corosync_votequorum\n  two_node: 1\n}'
has_witness || make_power_fence
/usr/bin/python3 - "$T/corosync.conf" "$quorum" << 'END'
import pathlib, re, sys
path = pathlib.Path(sys.argv[1])
text = re.sub(r"  node \{\n    name: pbx-c[^}]*\}\n", "", path.read_text())
path.write_text(re.sub(r"quorum \{[^}]*\}", lambda _: sys.argv[2], text))
END
at_end "all_off"
for n in "${names[@]}"; do
    host_files "$n"
    power_on "$n"
done
{
    # There is no /dev/drbd0 here, so the file system is on the disk itself.
    if has_witness; then
        resources_of vitalpbx "${disks[0]}" /srv/pbx
    else
        resources_of vitalpbx "${disks[0]}" /srv/pbx | sed 's/stonith-enabled=false //'
        echo 'primitive power stonith:fence_power meta replicator-ends-host=true'
    fi
    echo 'location starts_here ClusterIP 100: pbx-a'
    echo 'location is_primary_here DrbdData-clone role=Promoted 1000: pbx-a'
} > "$T/cluster.crm"
made "$T/cib.xml" "$T/cluster.crm"
join_cluster "$T/cib.xml"

# typed HOST COMMANDS: runs an operator's commands. A direct start of repld becomes a systemctl
# call, because the host already runs it.
typed() {
    enter "$1" env PATH="$T/drbd:$PATH" bash -exc "${2//repld --config*&/systemctl enable --now repld@pbx}" >> "$T/typed.log" 2>&1 || die "on $1: $2"
}
runs_on() { revive && enter "$1" crm_resource --resource asterisk --locate 2> /dev/null | grep -q "running on: $1"; }
is_healthy() {
    revive && enter "$1" replctl status --all > "$T/status.log" 2>&1 && grep -q '^pbx is ok' "$T/status.log" &&
        [ "$(enter "$1" crm_node --partition 2> /dev/null | wc -w)" = 2 ]
}
calls=0
# calls HOST: checks that the host's file system has every earlier record, then appends another
calls() {
    enter "$1" timeout 60 sh -c "touch /srv/pbx/calls && seq $calls | cmp - /srv/pbx/calls && echo $((calls + 1)) >> /srv/pbx/calls && sync -f /srv/pbx" ||
        die "the file system on $1"
    calls=$((calls + 1))
}
wait_for 60 "the stand-in serves" runs_on pbx-a
typed pbx-a "crm -F configure delete starts_here is_primary_here"
calls pbx-a
say "the stand-in serves on pbx-a"

steps=$T/steps.log
third=()
! has_witness || third=(--repl-witness pbx-w=10.0.0.3)
enter pbx-a env PATH="$T/drbd:$PATH" replctl --config "$config" init --from-drbd r0 "${third[@]}" \
    --data-dir "$T/%n/data" --journal 64MiB > "$steps" 2>&1 || die "init"
typed pbx-b "$(init_for_others < "$steps") --force"
printf '\n[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\n' >> "$config"
! has_witness || enter pbx-a replctl certs witness | "$bin/repl-witness" --dir "$T/witness" add > /dev/null || die "the enrolment"
began=$SECONDS
# This kernel has no NBD client.
typed pbx-a "$(step "$steps" "The switch") --device /run/host/disk"
wait_for 60 "the service is back" runs_on pbx-a
calls pbx-a
say "switched: $((SECONDS - began)) s from the first command to the next write"
enter pbx-a findmnt -n -o SOURCE /srv/pbx | grep -qvx "${disks[0]}" || die "the file system is still on DRBD's disk"

typed pbx-b "echo r0 | $(step "$steps" "New writes have one copy")"
typed pbx-a "$(step "$steps" "Finally")"
# The first round adds the fence, and the second one its settings.
for _ in 1 2; do typed pbx-a "$(enter pbx-a replctl check | pacemaker_repairs; echo crm_resource --wait)"; done
enter pbx-a replctl check | tee "$T/check.log" | grep '^ok  *pacemaker' > /dev/null || die "check warns of the converted configuration"
wait_for 60 "both hosts are in the cluster" is_healthy pbx-a
[ "$(enter pbx-a pcs status resources | awk '$2 == "ClusterIP" { print $5 }')" = pbx-a ] || die "the address has moved"
typed pbx-a "pcs node standby pbx-a && crm_resource --wait && pcs node unstandby pbx-a"
wait_for 60 "the service has moved" runs_on pbx-b
calls pbx-b
wait_for 60 "both hosts are in the cluster" is_healthy pbx-b
say "pbx-b has joined, and serves"

if ! has_witness; then
    # The agent succeeds only for a host with that file, so any earlier fence would have blocked the test.
    for lost in pbx-a pbx-b; do
        survivor=pbx-a
        [ $lost != pbx-a ] || survivor=pbx-b
        enter $survivor replctl status --all | grep '^pbx is ok.*if the power fence works' > /dev/null || die "the verdict promises no failover"
        power_off $lost
        touch "$T/power/$lost"
        wait_for 60 "$survivor serves" runs_on $survivor
        calls $survivor
        say "$lost lost its power: $survivor serves every record"
        [ $lost = pbx-a ] || exit 0
        rm "$T/power/$lost"
        power_on $lost
        wait_for 60 "both hosts are in the cluster" is_healthy $survivor
    done
fi

# Without the heuristics, the QDevice would prefer the host with the lower node id.
for ip in 10.0.0.1 192.168.1.1; do enter pbx-b ip route add blackhole $ip; done
is_quorate_alone() { [ "$(enter pbx-b crm_node --partition)" = "pbx-b " ] && enter pbx-b corosync-quorumtool -s | grep -q '^Quorate: *Yes'; }
wait_for 30 "pbx-b has the QDevice's vote" is_quorate_alone
calls pbx-b
enter pbx-b crm_resource --wait && runs_on pbx-b || die "the service has left pbx-b"
for ip in 10.0.0.1 192.168.1.1; do enter pbx-b ip route del blackhole $ip; done
wait_for 60 "both hosts are in the cluster" is_healthy pbx-b
say "the link between the hosts was cut: pbx-b kept serving"

kill9 witness
kill9 qnetd
votes() { enter pbx-b corosync-quorumtool -s | grep -q "^Total votes: *$1"; }
wait_for 30 "Corosync has lost the QDevice" votes 2
calls pbx-b
start_witness
wait_for 60 "the QDevice is back" votes 3
wait_for 60 "the witness is back" is_healthy pbx-b
enter pbx-b crm_resource --wait || die "Pacemaker does not settle"
say "the witness's machine was lost: pbx-b kept serving"

began=$SECONDS
power_off pbx-b
wait_for 60 "pbx-a takes over" runs_on pbx-a
calls pbx-a
say "pbx-b lost its power: pbx-a serves every record after $((SECONDS - began)) s"
