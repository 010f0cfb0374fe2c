#!/bin/bash
# The guest of plain-client.sh.
. "$(dirname "$0")/guest-systemd.sh"

socket=/run/replicator/pbx/nbd.sock
rec=(--config /etc/replicator/rec.toml)
# A forced detach ends once a new process has failed to read within a second. On a busy machine, a
# guest needs many attempts for that.
replctl() { if [ "$1" = detach ]; then command replctl "$@" --timeout 200; else command replctl "$@"; fi; }
export -f replctl
use_client() { must install -m 755 "$share/clients/$1" /usr/sbin/nbd-client; }
writes() { echo "$1" | dd of=/srv/pbx/file conv=fsync status=none; }
# finding [OPTION...]: prints the severity and the commands of each dead device
finding() {
    replctl status --json "$@" | /usr/bin/python3 -Sc 'import json, sys
for f in json.load(sys.stdin)["findings"]:
    if f["code"] == "dead-mount": print(f["severity"], " && ".join(step["command"] for step in f["advice"]))'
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
has_holder() { systemctl -q is-active replicator-attach@nbd0 && [ "$(cat /sys/block/nbd0/queue/io_timeout)" = 500 ]; }
is_released() { ! systemctl -q is-active replicator-attach@nbd0 && [ ! -e /run/replicator-attached ] && is pbx-a 'len(s["write_leases"])' 0; }
# survives FAULT: the mount keeps its cache, and takes writes
survives() {
    within 10 has_holder
    echo "$1" > /srv/pbx/unsynced
    run pbx-a "$1"
    must writes again
    sync && echo 3 > /proc/sys/vm/drop_caches
    must grep -qxF "$1" /srv/pbx/unsynced
    must is_quiet
}
connect() { run pbx-a "nbd-client $* && udevadm settle && mount -o _netdev /dev/nbd0 /srv/pbx"; }
disconnect() { run pbx-a "umount /srv/pbx && replctl detach /dev/nbd0"; }

make_hosts
page pbx-a 1
must sed -f $share/resize $share/block-2 > /etc/replicator/pbx.toml
echo 'lease_ms = 4000' >> /etc/replicator/pbx.toml
# The hosts share the kernel's list of sockets, in which replctl looks for a running repld.
sed -i '/"pbx-b"/,$s|/run/replicator/pbx|&-%n|' /etc/replicator/pbx.toml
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
    page pbx-a guide-1 1 5
    stays_quiet
    survives "systemctl kill -s KILL repld@pbx"
    mends "nbd-client -d /dev/nbd0" "nbd-client nbd0"
    page pbx-a guide-1 6

    must replctl promote
    page pbx-a guide-2
    survives "replctl demote --force && replctl promote"
    mends "nbd-client -d /dev/nbd0" "systemctl start nbd@nbd0"
    page pbx-a guide-3
    within 10 is_released
    must replctl promote

    connect -nonetlink -unix $socket -N data -b 4096 /dev/nbd0
    mends "systemctl kill -s KILL repld@pbx" -nonetlink
    run pbx-a "umount /srv/pbx && nbd-client -nonetlink -d /dev/nbd0"
    within 10 test ! -e /sys/block/nbd0/pid
    say "the ${client##*/} nbd-client: the guide, nbd@.service and -nonetlink"
done
use_client installed

connect -unix $socket -N data -b 4096 /dev/nbd0
survives "systemctl restart replicator-attach@nbd0"
survives "replctl restart"
survives "systemctl restart repld@pbx"
run pbx-a "umount /srv/pbx && nbd-client -d /dev/nbd0"
within 10 is_released
[ "$(cat /sys/block/nbd0/queue/io_timeout)" = 30000 ] || fail "the device keeps the holder's timer"
say "an adopted device survives each restart, and nbd-client -d releases it"

# The stopped holder misses the end of its device, and the next use of that.
connect -unix $socket -N data -b 4096 /dev/nbd0
within 10 has_holder
must systemctl kill -s STOP replicator-attach@nbd0
run pbx-a "umount /srv/pbx && nbd-client -d /dev/nbd0"
within 10 test ! -e /sys/block/nbd0/pid
connect -unix /run/other.sock -N data -b 4096 /dev/nbd0
must systemctl kill -s CONT replicator-attach@nbd0
within 10 is_released
must writes other
disconnect
say "a holder leaves the device's next use alone"

is_judged() { [ "$(cat /sys/block/nbd0/pid)" = "$(grep -Po '"pid":\K\d+' ${socket%/*}/nbd-client/nbd0)" ] && [ ! -e /run/replicator/pbx.client-connected ] && ! systemctl -q is-active replicator-adopt@pbx; }
for option in "-timeout 30" "-connections 2" -readonly -nonetlink; do
    run pbx-a "nbd-client -unix $socket -N data -b 4096 $option /dev/nbd0"
    within 10 test -e /sys/block/nbd0/pid
    within 10 is_judged
    is_released || fail "a device with $option was adopted"
    if [ "$option" = -nonetlink ]; then must nbd-client -nonetlink -d /dev/nbd0; else must nbd-client -d /dev/nbd0; fi
    within 10 test ! -e /sys/block/nbd0/pid
done
say "a device with other options is not adopted"

# The rest is about devices without a holder.
must systemctl mask --now replicator-adopt@pbx.path
connect -unix $socket -N data -b 4096 /dev/nbd0
! replctl restart || fail "restart has cut off a plain client"
mends "replctl restart --force" "nbd-client -unix"
mends "nbd-client -unix $socket -N data -readonly /dev/nbd2 && nbd-client -d /dev/nbd0" "nbd-client -unix"
must replctl detach /dev/nbd2
say "a restart in place, and a dead device beside a live client of the volume"

# The kernel never ends a request that was in flight, so its program cannot be stopped at first.
must systemctl kill -s STOP repld@pbx
writes stuck &
writer=$!
within 10 grep -q '[1-9]' /sys/block/nbd0/inflight
must systemctl kill -s KILL repld@pbx
within 30 has_peers
within 10 reports degraded
commands=${found#* }
run pbx-a "${commands%% && *}"
! wait $writer || fail "a write has succeeded without repld"
must reports degraded
run pbx-a "${commands#* && }"
must writes again
say "the first command frees a program whose write was in flight"

must systemctl stop repld@pbx
! replctl status || fail "status succeeds without repld"
found=$(replctl check | tee -a /dev/stderr | grep -o 'replctl detach --force .* /srv/pbx') || fail "check misses the mount"
run pbx-a "${found%%;*} && ${found#*unmount it: run }"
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

# The other server's client gets the same device while repld cannot see that. The edit of the record
# stands for a reused pid, which this kernel cannot be asked for.
must systemctl stop repld@pbx
disconnect
connect -unix /run/other.sock -N data -b 4096 /dev/nbd0
must sed -i -E "s/(\"pid\":)[0-9]+/\1$(cat /sys/block/nbd0/pid)/" ${socket%/*}/nbd-client/nbd0
! replctl check 2>&1 | grep dead-mount || fail "check blames the device of another server"
restart_repld
stays_quiet
say "another server's device is not blamed, even with the same name and pid"
disconnect

within 30 replctl promote
must replctl certs client plain --dir /run/plain
connect 10.0.0.1 -N data -b 4096 /dev/nbd0 -cacertfile /run/plain/ca-cert.pem \
    -certfile /run/plain/client-cert.pem -keyfile /run/plain/client-key.pem
mends "replctl demote --force" "replctl attach"
say "a client with TLS"

# The volume agent's state file makes the node count as managed.
run pbx-a "mkdir /run/resource-agents && echo ${socket%/*}/admin.sock > /run/resource-agents/replicator-volume-pbx.socket &&
    replctl demote --force"
within 20 on pbx-a "replctl status | grep -A 2 -F '[mount-waits]' | grep 'crm_resource --refresh'"
replctl status >&2
rm -r /run/resource-agents
must replctl promote
disconnect
say "under Pacemaker, its recovery is the first step for a device of replctl attach"

names=(pbx-a) node_address["pbx-a"]=127.0.0.1:7790 node_keys["pbx-a"]='nbd_listen = "127.0.0.1:10810"'
{
    RESOURCE=rec DATA_DIR=/var/lib/replicator/rec RUN_DIR=/run/replicator/rec print_config 16MiB data=32MiB
    printf '[policy]\nmemory = "64MiB"\ndisk_timeout_ms = 30000\n'
} > /etc/replicator/rec.toml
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
