# shellcheck shell=bash disable=SC2154,SC2034
# Small User-mode Linux guests with real DRBD, for eight-site.sh and nine-site.sh. The guests can lose
# power, and have no route beyond their bridge. The service appends numbered records to a file, and
# logs each durable one. Source this file after lib.sh.
. "$here/guest.sh"
. "$here/drbd/steps.sh"
need_root
need taskset drbdadm nbd-client mkfs.xfs xfs_repair mkfs.ext4 modprobe ip
need_guest
[ -e /dev/net/tun ] || skip "no /dev/net/tun"
if [ -z "${IN_NAMESPACE:-}" ]; then
    unshare -n true 2> /dev/null || skip "no network namespaces"
    exec env IN_NAMESPACE=1 unshare -n "$0"
fi
scratch

ip link set lo up
ip link add repl up type bridge
ip addr add 10.77.0.254/24 dev repl

declare -A guests=() first_cleanup=() disk=() number=([pbx-a]=1 [pbx-b]=2 [pbx-c]=3 [pbx-d]=4 [pbx-e]=5)
power_on() {
    local own=$T/$1
    rm -rf "$own"/share/{up,cut,command-*,code-*,output-*} "$own/uml"
    first_cleanup[$1]=${#cleanups[@]}
    T=$own PROCESSOR=$((number[$1] % $(nproc))) boot "$1" "${guest_memory:-768M}" "${guest_init:-$here/drbd/from-drbd-guest.sh}" "${disk[$1]}=$own/disk" "ubdc=$own/rest" \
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

# add_guest HOST DEVICE MIB: boots a guest with a blank disk for DRBD. $T/files has its drbd.conf, and
# any further files of its share.
add_guest() {
    disk[$1]=$2
    mkdir -p "$T/$1/share"
    cp "$bin/repld" "$bin/replctl" "$T/$1/share/"
    cp -r "$here/../../tools/pacemaker/ocf" "$T"/files/* "$T/$1/share/"
    : > "$T/$1/share/acknowledged"
    truncate -s "$3M" "$T/$1/disk"
    truncate -s 1G "$T/$1/rest"
    mkfs.ext4 -q -F "$T/$1/rest" || die "mkfs.ext4"
    ip tuntap add "$1" mode tap || skip "no tap devices"
    ip link set "$1" master repl up
    power_on "$1"
    ln -s "$T/$1/share/repld.log" "$T/$1.log"
    ln -s "$T/$1/guest.log" "$T/$1-guest.log"
}
mkdir "$T/files"
steps=$T/steps.log
