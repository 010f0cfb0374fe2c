# shellcheck shell=bash disable=SC2154,SC2034
# Hosts in namespaces on this kernel, which can freeze, or lose their power or a cable. Source this
# file after lib.sh. Each host is a control group in $T/cgroup, and all state is in files below $T.
#
#   host            eth0: replication   eth1: phones        eth2: Internet
#   pbx-a to pbx-c  10.0.0.1 to .3      192.0.2.11 to .13
#   pbx-w                                                   203.0.113.5
#   outside                             192.0.2.1           203.0.113.1
#
# "outside" is the switch, and the router between the last two networks. No route leaves it.

declare -A cable_of=([replication]=0 [phones]=1 [internet]=2)
declare -A number_of=([pbx-a]=1 [pbx-b]=2 [pbx-c]=3 [pbx-w]=5)
clean_env=(env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 HOME=/root TERM=dumb)

# in_group GROUP COMMAND...: replaces this subshell with the command, in that control group
in_group() { echo "$BASHPID" > "$T/cgroup/$1/cgroup.procs" && exec "${@:2}"; }
is_empty() { grep -qx 'populated 0' "$T/cgroup/$1/cgroup.events"; }
# A command for that host can enter its group until the group is gone, so each attempt kills again.
removes_group() { echo 1 > "$T/cgroup/$1/cgroup.kill" && is_empty "$1" && find "$T/cgroup/$1" -depth -type d -delete 2> /dev/null; }
end_group() { (wait_for 30 "the processes of $1 end" removes_group "$1"); }

# Creates the switch. The end of the test removes it, with all hosts.
make_switch() {
    local cable groups
    need ip nsenter unshare
    unshare --net --mount --pid --fork true 2> /dev/null || skip "no namespaces here"
    groups=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
    [ -n "$groups" ] && mkdir "$groups/${T##*/}" || skip "no writable cgroup2"
    ln -s "$groups/${T##*/}" "$T/cgroup"
    at_end "T=$T remove_switch"
    mkdir "$T/cgroup/switch"
    (
        in_group switch setsid unshare --net sleep infinity > /dev/null 2>&1 < /dev/null &
        echo $! > "$T/switch"
    )
    wait_for 10 "the switch has its namespace" grep -qx sleep "/proc/$(< "$T/switch")/comm"
    outside ip link set lo up
    for cable in "${cable_of[@]}"; do
        outside ip link add "br$cable" up type bridge forward_delay 0 mcast_snooping 0 || skip "no bridges"
        # A bridge would otherwise change its MAC address when a port comes or goes.
        outside ip link set "br$cable" address "02:00:00:00:0$cable:fe"
    done
    outside ip address add 192.0.2.1/24 dev br1
    outside ip address add 203.0.113.1/24 dev br2
    outside sysctl -q net.ipv4.ip_forward=1 net.ipv4.conf.all.arp_ignore=1
}

remove_switch() {
    local n
    for n in "${!number_of[@]}"; do ! has_power "$n" || end_host "$n"; done
    end_group switch
    # The hosts are no children of the test, so its own processor time lacks theirs.
    awk '$1 == "usage_usec" { print "hosts", $2 / 1e6 }' "$T/cgroup/cpu.stat" >> "${TEST_TIME_FILE:-/dev/null}"
    rmdir "$(readlink "$T/cgroup")"
}

# outside COMMAND...: runs a program in the switch's network
outside() { (exec_outside "$@"); }
# exec_outside COMMAND...: replaces this subshell with that program, so that $! is its pid after &
exec_outside() { in_group switch nsenter -t "$(< "$T/switch")" -n -- "$@"; }

# start_host NAME COMMAND...: starts the host's first process, with its own network, mounts, host
# name and IPC. Writes its pid to $T/NAME/parent, and does not wait for it.
start_host() {
    local script
    mkdir "$T/cgroup/$1" || die "$1 is already on"
    script="$(declare -f connect_host); connect_host $1 ${number_of[$1]} $(< "$T/switch")"
    (
        in_group "$1" setsid "${clean_env[@]}" unshare --net --mount --uts --ipc \
            bash -ec "$script"'; exec "$@"' "$@" >> "$T/$1-boot.log" 2>&1 < /dev/null &
        echo $! > "$T/$1/parent"
    )
}

# connect_host NAME NUMBER SWITCH-PID: runs inside a new host, and creates its cables and addresses
connect_host() {
    local cable addresses=([0]="10.0.0.$2" [1]="192.0.2.1$2") router=192.0.2.1
    [ "$1" != pbx-w ] || addresses=([2]="203.0.113.$2") router=203.0.113.1
    ip link set lo up
    for cable in "${!addresses[@]}"; do
        ip link add "eth$cable" index "$2$cable" address "02:00:00:00:0$cable:0$2" type veth peer name "$1-$cable" index "1$2$cable" netns "$3"
        nsenter -t "$3" -n ip link set "$1-$cable" master "br$cable" up
        ip address add "${addresses[cable]}/24" dev "eth$cable"
        ip link set "eth$cable" up
    done
    ip route add default via $router
}

# start_bare_host NAME [DIRECTORY...]: starts a host that runs nothing by itself, and shares the
# test's pids and files. Only repld's directories and the given ones are its own, below $T/NAME.
start_bare_host() {
    local dir
    mkdir -p "$T/$1"
    start_host "$1" sleep infinity
    wait_for 10 "$1 starts" grep -qx sleep "/proc/$(< "$T/$1/parent")/comm"
    (exec_on "$1" hostname "$1") || die "cannot name $1"
    for dir in /etc/replicator /var/lib/replicator /run "${@:2}"; do
        mkdir -p "$T/$1$dir" "$dir"
        (exec_on "$1" mount --bind "$T/$1$dir" "$dir") || die "cannot mount $dir on $1"
    done
}
# exec_on NAME COMMAND...: replaces this subshell with a program on that bare host
exec_on() { in_group "$1" nsenter -t "$(< "$T/$1/parent")" -m -u -i -n -- "${@:2}"; }
host_kind=bare_host
on_bare_host() { (exec_on "$1" env PATH="$(realpath "$bin"):$PATH" bash -c "$2"); }

has_power() { [ -d "$T/cgroup/$1" ]; }
freeze_host() { echo 1 > "$T/cgroup/$1/cgroup.freeze"; }
thaw_host() { echo 0 > "$T/cgroup/$1/cgroup.freeze"; }

# end_host NAME: cuts the power, and sets $cut_at to that time
end_host() {
    local cable
    # Remove the cables before the processes, or the peers would see their connections close.
    freeze_host "$1"
    cut_at=$EPOCHREALTIME
    for cable in "${cable_of[@]}"; do echo "link del $1-$cable"; done | outside ip -force -batch - 2> /dev/null
    end_group "$1"
}

# cut_cable NAME NETWORK: drops the traffic at the switch, while the host's link stays up
cut_cable() { outside ip link set "$1-${cable_of[$2]}" nomaster || die "$1 has no cable for $2"; }
mend_cable() { outside ip link set "$1-${cable_of[$2]}" master "br${cable_of[$2]}" || die "$1 has no cable for $2"; }
