# shellcheck shell=bash disable=SC2154,SC2034
# Runs a real DRBD 8.4 pair in two User-mode Linux guests, with repl-witness on the host, for the
# from-drbd scripts. The guests can lose power. The service on pbx-a appends numbered records to an
# XFS, and logs each durable one. Source this file after lib.sh.
. "$here/guest.sh"
. "$here/drbd/steps.sh"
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
witness_pid=$!
at_end "kill -KILL $witness_pid"

# The disks have different paths and sizes, and DRBD occupies repld's default port.
declare -A guests=() first_cleanup=() disk=([pbx-a]=ubda [pbx-b]=ubdb) mib=([pbx-a]=52 [pbx-b]=48) number=([pbx-a]=1 [pbx-b]=2)
power_on() {
    local own=$T/$1
    rm -rf "$own"/share/{up,cut,command-*,code-*,output-*} "$own/uml"
    first_cleanup[$1]=${#cleanups[@]}
    T=$own PROCESSOR=$((number[$1] % $(nproc))) boot "$1" 768M "$here/drbd/from-drbd-guest.sh" "${disk[$1]}=$own/disk" "ubdc=$own/rest" \
        "vec0:transport=tap,ifname=$1,depth=128,gro=1" "NODE=$1" "ADDRESS=10.77.0.${number[$1]}"
    guests[$1]=$guest
}
power_off() {
    kill -KILL "${guests[$1]}"
    wait "${guests[$1]}" 2> /dev/null
    # Cancel the two kills that `boot` registered, because their pids may be reused.
    cleanups[${first_cleanup[$1]}]=: cleanups[${first_cleanup[$1]} + 1]=:
    wait_for 20 "the kernel of $1 has ended" is_off "$1"
}
is_off() { ip link show "$1" | grep -q NO-CARRIER && ! grep -q ":$(stat -c %i "$T/$1/rest") " /proc/locks; }

has_ended() { [ -s "$1" ] || { [ -e "${1%/*}/failed" ] && die "$(cat "${1%/*}/failed")"; }; }
host_kind=drbd_guest
on_drbd_guest() {
    local share=$T/$1/share n
    n=$(($(find "$share" -name 'command-*' | wc -l) + 1))
    echo "$2" > "$share/next" && mv "$share/next" "$share/command-$n"
    wait_for 120 "$1 has run $2" has_ended "$share/code-$n"
    cat "$share/output-$n"
    return "$(cat "$share/code-$n")"
}
is_synced() { on pbx-a "grep -q 'cs:Connected.*ds:UpToDate/UpToDate' /proc/drbd"; }

acknowledged() { tail -n 1 "$T/pbx-a/share/acknowledged" | grep . || echo 0; }
has_acknowledged() { [ "$(acknowledged)" -ge "$1" ]; }
# serves DEVICE: checks that the service on pbx-a writes to that device, and has lost no record
serves() {
    wait_for 60 "the service writes" has_acknowledged $(($(acknowledged) + 2))
    run pbx-a "[ \$(findmnt -n -o SOURCE /srv/pbx) = $1 ]"
    has_all_calls pbx-a
}
has_all_calls() {
    local last
    last=$(acknowledged)
    sort -c -n -u "$T/pbx-a/share/acknowledged" || die "the service has lost records, and used their numbers again"
    run "$1" "[ \"\$(head -n $last /srv/pbx/calls)\" = \"\$(seq $last)\" ]"
}
# same_bytes FILE FILE: whether the volume's part of two disks or images is equal
same_bytes() { cmp -n "$bytes" "$@" || die "${1#"$T"/} and ${2#"$T"/} differ"; }

# interrupt kill|power POINT COMMAND: runs the command on pbx-a up to a point, such as "after
# umount". Then kills the command, or cuts the host's power and boots it with DRBD.
interrupt() {
    local run="CUT='$2' HOW=$1 PATH=/run/cut:\$PATH sh -c 'echo \$\$ > /run/victim && exec $3'"
    if [ "$1" = kill ]; then
        on pbx-a "$run" > /dev/null
        [ $? = 137 ] || die "$3 does not get to the point \"$2\""
        return
    fi
    run pbx-a "{ $run; echo ended > /mnt/share/cut; } > /mnt/share/interrupted.log 2>&1 &"
    wait_for 120 "the point \"$2\"" test -e "$T/pbx-a/share/cut"
    [ ! -s "$T/pbx-a/share/cut" ] || die "$3 does not get to the point \"$2\": $(cat "$T/pbx-a/share/interrupted.log")"
    power_off pbx-a
    power_on pbx-a
}
# Interruption points: after each step of the two commands, and inside the steps that change the
# disks' owner.
switch_points=("after systemctl disable drbd" "after systemctl stop" "after umount" "after drbdadm secondary" "after drbdadm down"
    "before drbdadm -- --force wipe-md" "after drbdadm -- --force wipe-md" "before systemctl enable --now" "after systemctl enable --now"
    "before blockdev" "before mount -t" "after mount -t" "after systemctl start")
back_points=("after systemctl stop" "after umount" "before systemctl disable --now" "after systemctl disable --now" "before drbdmeta*restore-md"
    "after drbdmeta*restore-md" "after drbdadm adjust" "after drbdadm primary" "after mount -t" "after systemctl start" "after systemctl enable drbd")

for n in pbx-a pbx-b; do
    mkdir -p "$T/$n/share"
    cp "$bin/repld" "$bin/replctl" "$T/$n/share/"
    cp -r "$here/../../tools/ocf" "$T/$n/share/"
    cat > "$T/$n/share/drbd.conf" << END
global { usage-count no; }
resource r0 {
    net { protocol C; connect-int 1; ping-int 2; ping-timeout 50; }
    disk { c-plan-ahead 0; resync-rate 200M; }
    device /dev/drbd0;
    meta-disk internal;
    on pbx-a { disk /dev/${disk[pbx-a]}; address 10.77.0.1:7789; }
    on pbx-b { disk /dev/${disk[pbx-b]}; address 10.77.0.2:7789; }
}
END
    : > "$T/$n/share/acknowledged"
    truncate -s "${mib[$n]}M" "$T/$n/disk"
    truncate -s 1G "$T/$n/rest"
    mkfs.ext4 -q -F "$T/$n/rest" || die "mkfs.ext4"
    ip tuntap add $n mode tap || skip "no tap devices"
    ip link set $n master repl up
    power_on $n
    ln -s "$T/$n/share/repld.log" "$T/$n.log"
    ln -s "$T/$n/guest.log" "$T/$n-guest.log"
done

for n in pbx-a pbx-b; do run $n "drbdadm down r0; drbdadm create-md --force r0 && drbdadm up r0 && systemctl enable drbd.service"; done
wait_for 30 "DRBD connects" on pbx-a "grep -q cs:Connected /proc/drbd"
# The three variables let mkfs.xfs make a file system this small.
accepted pbx-a "drbdadm new-current-uuid --clear-bitmap r0 && drbdadm primary r0 &&
    TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q -K /dev/drbd0 && blockdev --getsize64 /dev/drbd0"
bytes=$(tail -n 1 "$T/said.log")

steps=$T/steps.log
# prepare: follows the guide up to the switch
prepare() {
    on pbx-a "replctl init pbx --from-drbd r0 --repl-witness pbx-w=10.77.0.254" > "$steps" || die "init"
    ! grep -q '^replctl: .*\(in use\|blank\)' "$steps" || die "init warns that DRBD uses its disks"
    run pbx-b "$(step "$steps" "On every other host:")"
    for n in pbx-a pbx-b; do
        on $n "printf '\n[policy]\nmemory = \"64MiB\"\ndisk_timeout_ms = 30000\nlease_ms = 3000\n' >> /etc/replicator/pbx.toml; sync; cat /etc/replicator/pbx.toml" > "$T/$n.toml"
    done
    cmp "$T/pbx-a.toml" "$T/pbx-b.toml" && grep -q '10.77.0.2:7790' "$T/pbx-a.toml" || die "the configs differ, or have DRBD's port"
    on pbx-a "replctl certs witness" | witness add > /dev/null || die "the enrolment"
}
