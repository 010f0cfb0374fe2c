# shellcheck shell=bash disable=SC2154,SC2034
# Machines with their own systemd, as namespaces on this kernel. They boot in seconds, and can lose
# their power or a cable. Source this file after lib.sh. All state is in files below $T.
#
#   machine         eth0: replication   eth1: phones        eth2: Internet
#   pbx-a to pbx-c  10.0.0.1 to .3      192.0.2.11 to .13
#   pbx-w                                                   203.0.113.5
#   outside                             192.0.2.1           203.0.113.1
#
# "outside" is the switch, and the router between the last two networks. No route leaves it.
#
# A power cut loses the cache of a mounted volume, but not that of the machine's own disk. The
# machines have no udev and no /dev/nbd*, so volumes are attached with nbdfuse.
. "$here/machine-kernel.sh"

declare -A cable_of=([replication]=0 [phones]=1 [internet]=2)
declare -A number_of=([pbx-a]=1 [pbx-b]=2 [pbx-c]=3 [pbx-w]=5)
clean_env=(env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 HOME=/root TERM=dumb)

# make_machines ROOT NAME...: creates the network, and the machines, which are still off. Each has
# an overlay on the Debian in ROOT.
make_machines() {
    local root=$1 groups n
    shift
    need ip nsenter unshare setpriv losetup pgrep
    [ -c /dev/fuse ] && [ -c /dev/loop-control ] || skip "no /dev/fuse or no loop devices"
    groups=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
    [ -n "$groups" ] && mkdir "$groups/${T##*/}" || skip "no writable cgroup2"
    ln -s "$groups/${T##*/}" "$T/cgroup"
    ln -s "$root" "$T/debian"
    at_end "T=$T remove_machines"
    make_switch
    for n in "$@"; do
        mkdir -p "$T/$n"/{changes/etc,work,root,disk}
        echo "$n" > "$T/$n/changes/etc/hostname"
        echo "127.0.0.1 localhost $n" > "$T/$n/changes/etc/hosts"
        : > "$T/$n/changes/etc/resolv.conf"
        tr -d - < /proc/sys/kernel/random/uuid > "$T/$n/changes/etc/machine-id"
    done
}

make_switch() {
    local cable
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

remove_machines() {
    local n
    for n in "${!number_of[@]}"; do power_off "$n"; done
    end_group switch
    rmdir "$(readlink "$T/cgroup")"
}

# in_group GROUP COMMAND...: replaces this subshell with the command, in that control group
in_group() { echo "$BASHPID" > "$T/cgroup/$1/cgroup.procs" && exec "${@:2}"; }
is_empty() { grep -qx 'populated 0' "$T/cgroup/$1/cgroup.events"; }
end_group() {
    echo 1 > "$T/cgroup/$1/cgroup.kill"
    (wait_for 30 "the processes of $1 end" is_empty "$1") && find "$T/cgroup/$1" -depth -type d -delete
}

# outside COMMAND...: runs a program of this machine in the switch's network
outside() { (in_group switch nsenter -t "$(< "$T/switch")" -n -- "$@"); }

# on NAME COMMAND: runs a shell command on that machine, in /root
on() {
    if has_own_kernel "$1"; then on_guest "$@"; return; fi
    (in_group "$1/init.scope" nsenter -t "$(< "$T/$1/init")" -m -u -i -n -p -C -- "${clean_env[@]}" bash -o pipefail -c "cd; $2")
}
# run NAME COMMAND: like `on`, but logs the command and its output, and fails the test if it fails
run() {
    echo "$1# $2" >> "$T/commands.log"
    on "$@" >> "$T/commands.log" 2>&1 || die "on $1: $2: exit $?"
}

# put NAME DIRECTORY FILE...: copies files to a machine that is on
put() {
    if has_own_kernel "$1"; then put_on_guest "$@"; else install -D -t "/proc/$(< "$T/$1/init")/root$2" "${@:3}"; fi ||
        die "cannot copy to $1"
}

# journal NAME [OPTION...]: prints the machine's journal, even if the machine is off
journal() { journalctl -q --no-pager -o short-precise -D "$T/$1/changes/var/log/journal" "${@:2}"; }

has_systemd() { has_own_kernel "$1" || pgrep -x -P "$(< "$T/$1/parent")" systemd > "$T/$1/init"; }
has_booted() { [[ $(on "$1" "systemctl is-system-running" 2> /dev/null) =~ running|degraded ]]; }
# power_on NAME...: boots the machines, and waits until systemd has started all enabled units
power_on() {
    local n
    for n in "$@"; do
        mkdir "$T/cgroup/$n" || die "$n is already on"
        if has_own_kernel "$n"; then
            (boot_guest "$n" >> "$T/$n-boot.log" 2>&1 < /dev/null &)
            continue
        fi
        (
            in_group "$n" setsid "${clean_env[@]}" unshare --net "$here/machine-boot.sh" "$T" "$n" "${number_of[$n]}" >> "$T/$n-boot.log" 2>&1 < /dev/null &
            echo $! > "$T/$n/parent"
        )
    done
    for n in "$@"; do
        wait_for 10 "$n starts systemd" has_systemd "$n"
        wait_for 60 "$n boots" has_booted "$n"
    done
}

# power_off NAME: cuts the power, and sets $cut_at to that time
power_off() {
    local cable loop sequence
    [ -d "$T/cgroup/$1" ] || return 0
    # Remove the cables before the processes, or the peers would see their connections close.
    echo 1 > "$T/cgroup/$1/cgroup.freeze"
    cut_at=$EPOCHREALTIME
    for cable in "${cable_of[@]}"; do echo "link del $1-$cable"; done | outside ip -force -batch - 2> /dev/null
    end_group "$1" || return
    # Other tests reuse the name of a loop device, but never its sequence number.
    while read -r loop sequence; do
        [ "$(cat "/sys/block/$loop/diskseq")" != "$sequence" ] || losetup -d "/dev/$loop"
    done < "$T/$1/changes/loops"
}

# reboot_machine NAME: shuts the machine down cleanly, and boots it again
reboot_machine() {
    on "$1" "systemctl reboot --no-block"
    wait_for 60 "$1 shuts down" is_empty "$1"
    power_off "$1"
    power_on "$1"
}

# cut_cable NAME NETWORK: drops the traffic at the switch, while the machine's link stays up
cut_cable() { outside ip link set "$1-${cable_of[$2]}" nomaster || die "$1 has no cable for $2"; }
mend_cable() { outside ip link set "$1-${cable_of[$2]}" master "br${cable_of[$2]}" || die "$1 has no cable for $2"; }

# Logs each change of an address on any machine. One netlink socket receives them all, so the log
# has their true order.
watch_addresses() {
    (outside ip -oneline -tshort monitor address all-nsid > "$T/addresses" 2> "$T/addresses.log" < /dev/null &)
    wait_for 10 "the watcher of addresses listens" watcher_is_current
}
watcher_is_current() {
    local before
    before=$(grep -c ' 127.0.0.2/' "$T/addresses")
    outside ip address replace 127.0.0.2/32 dev lo && sleep 0.1
    [ "$(grep -c ' 127.0.0.2/' "$T/addresses")" -gt "${before:-0}" ]
}

# address_history ADDRESS: prints a line for each change: its time, and the machines that have the
# address afterwards. An interface's index is 10 times its machine's number, plus its cable.
address_history() {
    awk -v address=" $1/" 'index($0, address) && match($0, /[0-9]+: /) {
        has[substr($0, RSTART, 1)] = !/Deleted/
        now = (has[1] ? " pbx-a" : "") (has[2] ? " pbx-b" : "") (has[3] ? " pbx-c" : "")
        if (now != before) print substr($1, 2, 26) now
        before = now
    }' "$T/addresses"
}
