#!/bin/bash
# The guest of plain-client.sh.
. "$(dirname "$0")/guest-systemd.sh"

socket=/run/replicator/pbx/nbd.sock
rec=(--config /etc/replicator/rec.toml)
use_client() { must install -m 755 "$share/clients/$1" /usr/sbin/nbd-client; }
writes() { echo "$1" | dd of=/srv/pbx/file conv=fsync status=none; }
# finding [OPTION...]: prints the severity and the command of each dead device
finding() {
    replctl status --json "$@" | /usr/bin/python3 -Sc 'import json, sys
for f in json.load(sys.stdin)["findings"]:
    if f["code"] == "dead-mount": print(f["severity"], f["advice"][0]["command"])'
}
reports() { found=$(finding "${@:2}") && [[ $found == "$1 "* ]]; }
is_quiet() { found=$(finding "$@") && [ -z "$found" ]; }
# A finding needs two runs of a check, which are a second apart.
stays_quiet() {
    local end=$((SECONDS + 4))
    within 10 is_quiet "$@"
    while [ $SECONDS -lt $end ]; do is_quiet "$@" || fail "a false alarm: $found"; done
}
restart_repld() { must systemctl restart repld@pbx; }
has_peers() { is pbx-a 'all(p["connection"] == "Connected" for p in s["peers"])' True; }
# mends FAULT COMMAND: after the fault, status advises COMMAND among others, and they restore the mount
mends() {
    must writes "$1"
    must is_quiet
    run pbx-a "$1"
    within 30 has_peers
    within 10 reports degraded
    replctl status >&2
    ! writes lost || fail "$1: the device takes writes"
    [[ $found == *"$2"* && $found != *nbd7* ]] || fail "$1: the advice is $found"
    run pbx-a "${found#* }"
    must grep -qxF "$1" /srv/pbx/file
    must writes again
    within 10 is_quiet
}
connect() { run pbx-a "nbd-client $* && udevadm settle && mount -o _netdev /dev/nbd0 /srv/pbx"; }
disconnect() { run pbx-a "umount /srv/pbx && replctl detach /dev/nbd0"; }

make_hosts
page pbx-a 1
must sed -f $share/resize $share/block-2 > /etc/replicator/pbx.toml
echo 'lease_ms = 4000' >> /etc/replicator/pbx.toml
must replctl certs new
for n in pbx-b pbx-c; do
    page $n 3 1
    by_hand $n
done
page pbx-a 3
within 30 has_peers

# A dead mount of another server, whose export has our name and size, stays to the end.
run pbx-a "modprobe nbd && udevadm settle && nbdkit -U /run/other.sock memory 160M &&
    nbd-client -unix /run/other.sock -N data -b 4096 /dev/nbd7 && mkfs.ext4 -q /dev/nbd7 &&
    mount -o ro,X-mount.mkdir /dev/nbd7 /srv/other && nbd-client -d /dev/nbd7"

for client in "$share"/clients/*; do
    use_client "${client##*/}"
    rm -f /etc/nbdtab
    page pbx-a readme-2 1 5
    stays_quiet
    mends "systemctl restart repld@pbx" "nbd-client nbd0"
    page pbx-a readme-2 6

    must replctl promote
    block guide-1 > /etc/nbdtab
    page pbx-a guide-2
    mends "replctl demote --force" "systemctl start nbd@nbd0"
    page pbx-a guide-3

    connect -nonetlink -unix $socket -N data -b 4096 /dev/nbd0
    mends "systemctl kill -s KILL repld@pbx" -nonetlink
    disconnect
    say "$(nbd-client -V), ${client##*/}: the README, nbd@.service and -nonetlink"
done
use_client installed

connect -unix $socket -N data -b 4096 /dev/nbd0
! replctl restart || fail "restart has cut off a plain client"
mends "replctl restart --force" "nbd-client -unix"
mends "nbd-client -unix $socket -N data -readonly /dev/nbd2 && nbd-client -d /dev/nbd0" "nbd-client -unix"
must replctl detach /dev/nbd2
say "a restart in place, and a dead device beside a live client of the volume"

must systemctl stop repld@pbx
! replctl status || fail "status succeeds without repld"
found=$(replctl check 2>&1 | tee -a /dev/stderr | grep -o 'umount /srv/pbx .* /srv/pbx') || fail "check misses the mount"
run pbx-a "$found"
must writes again
say "check names the mount while repld is stopped"

must umount /srv/pbx
restart_repld
within 30 has_peers
within 10 reports notice
run pbx-a "${found#* } && mount /dev/nbd0 /srv/pbx"
must writes again
within 10 is_quiet
say "a dead device without a mount is a notice"

# The other server's client gets the same device and the same pid, while repld cannot see that.
pid=$(cat /sys/block/nbd0/pid)
must systemctl stop repld@pbx
disconnect
reuses_pid() {
    replctl detach /dev/nbd0 && udevadm settle
    echo $((pid - 1)) > /proc/sys/kernel/ns_last_pid
    nbd-client -unix /run/other.sock -N data -b 4096 /dev/nbd0 && grep -qx "$pid" /sys/block/nbd0/pid
}
if [ -e /proc/sys/kernel/ns_last_pid ]; then within 10 reuses_pid; else reuses_pid; fi
must mount -o ro /dev/nbd0 /srv/pbx
! replctl check 2>&1 | grep dead-mount || fail "check blames the device of another server"
restart_repld
stays_quiet
say "another server's device is not blamed; its pid is $(cat /sys/block/nbd0/pid), and ours had $pid"
disconnect

within 30 replctl promote
must replctl certs client plain --dir /run/plain
connect 10.0.0.1 -N data -b 4096 /dev/nbd0 -cacertfile /run/plain/ca-cert.pem \
    -certfile /run/plain/client-cert.pem -keyfile /run/plain/client-key.pem
mends "replctl demote --force" "replctl attach"
say "a client with TLS"

# The volume agent's state file makes the node count as managed.
run pbx-a "mkdir /run/resource-agents && echo ${socket%/*}/admin.sock > /run/resource-agents/replicator-volume-pbx.socket &&
    replctl detach --force /dev/nbd0"
within 10 reports "degraded crm_resource"
replctl status >&2
rm -r /run/resource-agents
disconnect
say "under Pacemaker, its recovery is the first step for a device of replctl attach"

cat > /etc/replicator/rec.toml << END
resource = "rec"
journal = { size = "16MiB" }
policy = { memory = "64MiB", disk_timeout_ms = 30000 }
volume = [{ name = "data", size = "32MiB" }]
[[node]]
name = "pbx-a"
address = "127.0.0.1:7790"
nbd_listen = "127.0.0.1:10810"
data_dir = "/var/lib/replicator/rec"
run_dir = "/run/replicator/rec"
END
connect nbd0
run pbx-a "replctl ${rec[*]} create && systemctl start repld@rec && replctl ${rec[*]} promote &&
    nbd-client 127.0.0.1 10810 -N data /dev/nbd1 && udevadm settle && echo , | sfdisk -q /dev/nbd1 && udevadm settle &&
    mkfs.ext4 -q /dev/nbd1p1 && mount -o X-mount.mkdir /dev/nbd1p1 /srv/rec"
stays_quiet "${rec[@]}"
must systemctl restart repld@rec
within 10 reports degraded "${rec[@]}"
commands=${found#* }
stays_quiet
run pbx-a "$commands && mountpoint /srv/rec && touch /srv/rec/file && sync /srv/rec/file"
within 10 is_quiet "${rec[@]}"
say "a partition over TCP is reported only by its own resource"

must replctl demote --force
run pbx-b "replctl promote"
only_detaches() { reports degraded && [[ $found == *"detach /dev/nbd0" ]]; }
within 10 only_detaches
run pbx-a "${found#* }"
within 10 is_quiet
say "beside another Primary, the device is only removed"

touch $share/passed
off
