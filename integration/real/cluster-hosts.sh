# shellcheck shell=bash disable=SC2034,SC2154
# Three hosts in namespaces for cluster.sh, connected by a switch. Each host can lose its power or
# its cables, or be frozen. Source this file after lib.sh, which cleans up at the end.

# The networks of docs/guides/pacemaker.md: one for replication, and one for the phones and the
# virtual address. Corosync has a link on each.
net=10.0.0 phones=192.168.1
# Clients run in the switch's network namespace: see `outside`.
switch=repl-switch-$$
declare -A power=() state=()

number_of() {
    local i=1
    while [ "${names[i - 1]}" != "$1" ]; do i=$((i + 1)); done
    echo $i
}

network() {
    ip netns add "$switch" || skip "no network namespaces here"
    at_end "ip netns del $switch"
    ip -n "$switch" link set lo up
    local bridge
    for bridge in br0 br1; do
        ip -n "$switch" link add $bridge type bridge forward_delay 0 mcast_snooping 0
        ip -n "$switch" link set $bridge up
    done
    ip -n "$switch" address add $phones.254/24 dev br1
    # Retry ARP quickly, so that clients find a moved address at once.
    outside sh -c 'echo 100 > /proc/sys/net/ipv4/neigh/br1/retrans_time_ms'
}
outside() { ip netns exec "$switch" "$@"; }

# The cgroups that freeze a whole host. make_freezers clears this variable if they are unavailable.
freezers=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)/repl-cluster-$$
make_freezers() {
    local n
    for n in "${names[@]}"; do
        mkdir -p "$freezers/$n" 2> /dev/null && [ -w "$freezers/$n/cgroup.freeze" ] || { freezers=; return; }
    done
    at_end "rmdir $freezers/* $freezers"
}

# installed NODE: gives the host its own copy of repld. The old file is replaced by a rename, as a
# package does.
installed() {
    mkdir -p "$T/$1/sbin"
    cp "$bin/repld" "$T/$1/sbin/repld.new" && mv "$T/$1/sbin/repld.new" "$T/$1/sbin/repld"
}

# on NODE COMMAND...: runs the command on that host
on() {
    local n=$1
    shift
    nsenter -t "$(cat "$T/$n/init")" -m -u -i -n -p -- "$@"
}

# Powers a host on: starts its first process, then connects its cables.
power_on() {
    local n=$1 i cable
    i=$(number_of "$n")
    rm -f "$T/$n/host/ready" "$T/$n/host"/disk* "$T/$n/init"
    (
        [ -z "$freezers" ] || echo "$BASHPID" > "$freezers/$n/cgroup.procs"
        exec setsid env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8 HOME=/root TERM=dumb \
            unshare --mount --uts --ipc --pid --net --fork --kill-child "$here/cluster-node.sh" "$n" "$i" "$T" "$T/$n/sbin" "$bin"
    ) >> "$T/$n.log" 2>&1 < /dev/null &
    power[$n]=$!
    wait_for 20 "$n boots" test -e "$T/$n/host/ready"
    pgrep -P "${power[$n]}" > "$T/$n/init"
    for cable in 0 1; do
        ip -n "$switch" link add "p$i-$cable" type veth peer name eth$cable netns "$(cat "$T/$n/init")" || die "no cable for $n"
        ip -n "$switch" link set "p$i-$cable" master br$cable up
    done
    state[$n]=up
}

# Cuts a host's power: its processes, addresses and loop devices disappear at once.
power_off() {
    local n=$1 cable disk loops=()
    for disk in "$T/$n/host"/disk*; do [ ! -L "$disk" ] || loops+=("$(readlink "$disk")"); done
    kill -KILL "$(cat "$T/$n/init")" 2> /dev/null
    for cable in 0 1; do ip -n "$switch" link del "p$(number_of "$n")-$cable" 2> /dev/null; done
    [ -z "$freezers" ] || echo 0 > "$freezers/$n/cgroup.freeze"
    wait "${power[$n]}" 2> /dev/null
    unset "power[$n]"
    state[$n]=off
    [ ${#loops[@]} = 0 ] || losetup -d "${loops[@]}" 2> /dev/null
}
all_off() { local n; for n in "${!power[@]}"; do power_off "$n"; done; sleep 0.5; }

# `revive` boots every host that has reset itself, and counts them in $resets.
resets=0
revive() {
    local n
    for n in "${!power[@]}"; do
        kill -0 "${power[$n]}" 2> /dev/null && continue
        power_off "$n"
        power_on "$n"
        resets=$((resets + 1))
    done
}

# port HOST STATE CABLE...: blocks (0) or forwards (3) the host's traffic at the switch, while the
# link stays up. A host that has reset itself has no links.
has_reset() { ! kill -0 "${power[$1]}" 2> /dev/null; }
port() {
    local cable
    for cable in "${@:3}"; do
        outside bridge link set dev "p$(number_of "$1")-$cable" state "$2" 2> /dev/null ||
            wait_for 5 "the link of $1 is there, or it has reset itself" has_reset "$1"
    done
}
cut() { port "$1" 0 0 1; state[$1]="cut"; }
heal() { port "$1" 3 0 1; state[$1]=up; }

freeze() { echo 1 > "$freezers/$1/cgroup.freeze" || die "freeze of $1"; state[$1]=frozen; }
thaw() { echo 0 > "$freezers/$1/cgroup.freeze" || die "thaw of $1"; state[$1]=up; }

# Prints a host that is up and reachable.
observer() {
    local n
    for n in "${names[@]}"; do
        [ "${state[$n]:-off}" = up ] && kill -0 "${power[$n]:-0}" 2> /dev/null && { echo "$n"; return; }
    done
    echo "${names[0]}"
}
