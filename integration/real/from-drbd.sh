#!/bin/bash
# A real DRBD 8.4 pair in two User-mode Linux guests, with an XFS that is written until the switch, follows the steps that
# "replctl init --from-drbd" prints: to this product, back to DRBD with all writes, and over again to two hosts and repl-witness.
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/guest.sh"
. "$(dirname "$0")/steps.sh"
need_root
need taskset drbdadm nbd-client mkfs.xfs xfs_repair mkfs.ext4 modprobe ip
need_guest
ls /usr/lib/uml/modules/*/kernel/drivers/block/drbd/drbd.ko > /dev/null 2>&1 || skip "no drbd.ko for User-mode Linux"
[ -e /dev/net/tun ] || skip "no /dev/net/tun"
if [ -z "${IN_NAMESPACE:-}" ]; then
    unshare -n true 2> /dev/null || skip "no network namespaces"
    exec env IN_NAMESPACE=1 unshare -n "$0"
fi
scratch

ip link set lo up
ip link add repl up type bridge
ip addr add 10.77.0.254/24 dev repl
witness() { "$bin/repl-witness" --dir "$T/witness" "$@"; }
"$bin/repl-witness" --dir "$T/witness" serve > "$T/witness.log" 2>&1 &
at_end "kill $!"

# The disks have different paths and sizes, and DRBD has the port that repld would take.
declare -A guests=() disk=([pbx-a]=ubda [pbx-b]=ubdb) mib=([pbx-a]=52 [pbx-b]=48) address=([pbx-a]=10.77.0.1 [pbx-b]=10.77.0.2)
for n in pbx-a pbx-b; do
    mkdir -p "$T/$n/share"
    cp "$bin/repld" "$bin/replctl" "$T/$n/share/"
    cat > "$T/$n/share/drbd.conf" << END
global { usage-count no; }
resource r0 {
    net { protocol C; connect-int 1; }
    disk { c-plan-ahead 0; resync-rate 200M; }
    device /dev/drbd0;
    meta-disk internal;
    on pbx-a { disk /dev/${disk[pbx-a]}; address ${address[pbx-a]}:7789; }
    on pbx-b { disk /dev/${disk[pbx-b]}; address ${address[pbx-b]}:7789; }
}
END
    truncate -s "${mib[$n]}M" "$T/$n/disk"
    truncate -s 1G "$T/$n/rest"
    mkfs.ext4 -q -F "$T/$n/rest" || die "mkfs.ext4"
    ip tuntap add $n mode tap || skip "no tap devices"
    ip link set $n master repl up
    own=$T/$n
    T=$own PROCESSOR=$((${#guests[@]} % $(nproc))) boot $n 768M "$here/from-drbd-guest.sh" "${disk[$n]}=$own/disk" "ubdc=$own/rest" \
        "vec0:transport=tap,ifname=$n,depth=128,gro=1" "NODE=$n" "ADDRESS=${address[$n]}"
    guests[$n]=$guest
    ln -s "$T/$n/share/repld.log" "$T/$n.log"
    ln -s "$T/$n/guest.log" "$T/$n-guest.log"
done

has_ended() { [ -s "$1" ] || { [ -e "${1%/*}/failed" ] && die "$(cat "${1%/*}/failed")"; }; }
# try HOST COMMAND: runs a shell command in that guest, and prints its output
try() {
    local share=$T/$1/share n
    n=$(($(find "$share" -name 'command-*' | wc -l) + 1))
    echo "$2" > "$share/next" && mv "$share/next" "$share/command-$n"
    wait_for 60 "$1 has run $2" has_ended "$share/code-$n"
    { echo "$1# $2" && cat "$share/output-$n"; } >> "$T/commands.log"
    cat "$share/output-$n"
    return "$(cat "$share/code-$n")"
}
on() { try "$@" > "$T/output" || die "on $1: $2"; }
# refuses HOST COMMAND WORDS
refuses() { ! try "$1" "$2" > "$T/output" && grep -q "$3" "$T/output" || die "on $1, $2 is not refused with \"$3\""; }
is_synced() { try pbx-a "grep -q 'cs:Connected.*ds:UpToDate/UpToDate' /proc/drbd"; }

# The service appends numbered records, and notes each with the time at which it became durable.
cat > "$T/pbx-a/share/service" << 'END'
n=$(cat /srv/pbx/calls 2> /dev/null | wc -l)
until [ -e /run/stop ]; do
    echo $((++n)) >> /srv/pbx/calls && head -c 64K /dev/urandom > /srv/pbx/recording-$((n % 100)) && sync -f /srv/pbx || break
    echo "$n $(cut -d ' ' -f 1 /proc/uptime)" >> /mnt/share/acknowledged
done
rm /run/stop
END
acknowledged() { wc -l < "$T/pbx-a/share/acknowledged"; }
has_acknowledged() { [ "$(acknowledged)" -ge "$1" ]; }
: > "$T/pbx-a/share/acknowledged"
start_service() {
    local enough=$(($(acknowledged) + 10))
    on pbx-a "setsid bash /mnt/share/service >> /mnt/share/service.log 2>&1 &"
    wait_for 60 "the service writes" has_acknowledged $enough
}
stop_service='touch /run/stop; while [ -e /run/stop ]; do sleep 0.05; done'
has_all_calls() { on "$1" "seq $(acknowledged) | cmp - /srv/pbx/calls"; }
# same_bytes FILE FILE: whether the volume's part of two disks or images is equal
same_bytes() { cmp -n "$bytes" "$@" || die "${1#"$T"/} and ${2#"$T"/} differ"; }

for n in pbx-a pbx-b; do on $n "drbdadm create-md --force r0 && drbdadm up r0"; done
wait_for 30 "DRBD connects" try pbx-a "grep -q cs:Connected /proc/drbd"
# These variables let mkfs.xfs make a file system this small.
on pbx-a "drbdadm new-current-uuid --clear-bitmap r0 && drbdadm primary r0 &&
    TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q -K /dev/drbd0 && mount /dev/drbd0 /srv/pbx && blockdev --getsize64 /dev/drbd0"
bytes=$(tail -n 1 "$T/output")
start_service
say "DRBD $(try pbx-a "sed -n '1s/version: \([^ ]*\).*/\1/p' /proc/drbd") serves a busy XFS"

steps=$T/steps.log
try pbx-a "replctl init pbx --from-drbd r0 --repl-witness pbx-w=10.77.0.254" > "$steps" || die "init"
! grep -q '^replctl: .*\(in use\|blank\)' "$steps" || die "init warns that DRBD uses its disks"
on pbx-b "$(step "$steps" "On every other host:")"
for n in pbx-a pbx-b; do
    try $n "printf '\n[policy]\nmemory = \"64MiB\"\ndisk_timeout_ms = 30000\nlease_ms = 3000\n' >> /etc/replicator/pbx.toml; cat /etc/replicator/pbx.toml" > "$T/$n.toml"
done
cmp "$T/pbx-a.toml" "$T/pbx-b.toml" && grep -q '10.77.0.2:7790' "$T/pbx-a.toml" || die "the configs differ, or have DRBD's port"
try pbx-a "replctl certs witness" | witness add > /dev/null || die "the enrolment"

refuses pbx-a "replctl drbd adopt r0" "Primary on this host"
refuses pbx-b "replctl drbd adopt r0" "Primary on another host"
refuses pbx-b "echo r0 | replctl drbd join r0" "no other node answers as Primary"
refuses pbx-b "replctl drbd revert r0" "does not have adopted disks"

# switch: stops the service, runs the printed commands, and starts it. The volume is copied just before it is mounted.
switch() {
    local last
    on pbx-a "$stop_service
        mount() { dd if=/dev/nbd0 of=/mnt/share/image bs=1M iflag=direct status=none && command mount \"\$@\"; }
        $(step "$steps" "The switch")"
    last=$(acknowledged)
    start_service
    on pbx-b "$(step "$steps" "Then on every other host")"
    outage=$(awk -v last="$last" 'NR == last { from = $2 } NR == last + 1 { print $2 - from }' "$T/pbx-a/share/acknowledged")
    same_bytes "$T/pbx-a/share/image" "$T/pbx-b/disk"
    say "switched with $outage s without service, of which some are for the copy; all $bytes bytes equal DRBD's"
}
switch
# An interrupted switch is continued by the same command.
on pbx-a "replctl drbd adopt r0 --start"
cp "$T/pbx-b/disk" "$T/way-back"

# The image is taken between the unmount and the detach.
try pbx-a "$stop_service
    umount() { command umount \"\$@\" && dd if=/dev/nbd0 of=/mnt/share/image bs=1M iflag=direct status=none; }
    systemctl() { command systemctl \"\$@\" && ! drbdadm up r0 && drbdadm down r0; }
    $(step "$steps" "Only to go back")" > "$T/back.log" || die "the way back, or DRBD could attach the adopted disk"
cmp "$T/way-back" "$T/pbx-b/disk" || die "the other host's disk has changed"
same_bytes "$T/pbx-a/share/image" "$T/pbx-a/disk"
refuses pbx-a "repld" "does not exist"
refuses pbx-a "replctl drbd revert r0" "does not have adopted disks"
on pbx-b "$(step "$T/back.log" "On every other host")"
on pbx-a "$(step "$T/back.log" "Then on this host")"
wait_for 60 "DRBD has copied the disk" is_synced
same_bytes "$T/pbx-a/share/image" "$T/pbx-b/disk"
say "back on DRBD, with the later writes on both disks"

on pbx-a "drbdadm secondary r0 && drbdadm disconnect r0"
refuses pbx-a "replctl drbd adopt r0" "not connected"
on pbx-a "drbdadm connect r0"
wait_for 60 "DRBD has reconnected" is_synced
# A failure after DRBD has been stopped must leave DRBD as it was.
refuses pbx-a "touch /var/lib/replicator/pbx/journal && replctl drbd adopt r0" "DRBD is as it was"
wait_for 60 "DRBD is up again" is_synced
on pbx-a "rm /var/lib/replicator/pbx/journal && drbdadm primary r0 && mount /dev/drbd0 /srv/pbx"
has_all_calls pbx-a
start_service
switch

refuses pbx-b "replctl drbd join r0" "as one line on stdin"
on pbx-b "echo r0 | $(step "$steps" "New writes have one copy")"
on pbx-a "$(step "$steps" "Finally")"
wait_for 60 "the cluster is healthy" try pbx-a "replctl status --all | grep -q '^pbx is ok'"
on pbx-a "$stop_service; umount /srv/pbx && replctl detach /dev/nbd0 && replctl suspend-io --timeout 60"
same_bytes "$T/pbx-a/disk" "$T/pbx-b/disk"
refuses pbx-a "systemctl disable --now repld@pbx && replctl drbd revert r0" "pbx-b has joined"
refuses pbx-a "echo pbx-a | replctl create --wipe && replctl drbd revert r0" "does not have adopted disks"
kill -KILL "${guests[pbx-a]}"
wait "${guests[pbx-a]}" 2> /dev/null
on pbx-b "replctl promote --timeout 60 && modprobe nbd && replctl attach --take-over --block-size 512 data /dev/nbd0 &&
    xfs_repair -n /dev/nbd0 && mount /dev/nbd0 /srv/pbx"
has_all_calls pbx-b
say "pbx-b has joined with equal bytes, and serves all $(acknowledged) records without pbx-a"
