# shellcheck shell=bash disable=SC2154,SC2034
# The events of twin.sh. Each begins on a healthy site, and ends with its cause repaired. $active is
# the host that serves. A sleep here is the length of an event.

declare -A title=() action=() only_cluster=() allowed=() promise=() needs_kernel=() has_two_holders=()
events=()

# event NAME TITLE COMMAND...: an event for both sites. The functions below qualify the last event.
event() { events+=("$1") title[$1]=$2 action[$1]=$(printf '%q ' "${@:3}"); }
# The single host has no such part, and only holds its call meanwhile.
cluster_event() { event "$@"; only_cluster[$1]=1; }
# may end|silence PROMISE: the cluster may do worse, because of that promise
may() { allowed[${events[-1]}]=$1 promise[${events[-1]}]=$2; }
# The virtual address can be on two hosts for a moment, although only one of them uses it.
doubles_address() { has_two_holders[${events[-1]}]=1; }
on_kernel() { needs_kernel[${events[-1]}]=1; }

no_lease="P4: a host without a lease must be silent"
looks_dead="Failover: a power cut looks the same. P4 then stops the old host"

event switch-1 "The switch is off for 1 s" switch_off 1
event switch-20 "The switch is off for 20 s" switch_off 20; may silence "$no_lease"
event carrier "The phones' switch restarts for 6 s, and the hosts drop their addresses" lose_carrier 6
event cables-2 "The host's cables are pulled for 2 s" pull_cables 2
event network "The host's network is restarted" restart_network
event firewall "The firewall is reloaded" reload_firewall
event stun-3 "A VM snapshot stops the host for 3 s" stun 3
event disk-20 "The host's disk stalls for 20 s" stall_disk 20
event san-20 "All disks stall for 20 s" stall_all_disks 20
event fsfreeze "A backup freezes the file system for 5 s" freeze_file_system 5
event full-volume "Recordings fill their file system for 5 s" fill /var/spool/asterisk 5
event full-disk "The host's disk is full for 5 s" fill /var/lib/replicator 5
event cpu "16 processes compute for 8 s" at_active 'for _ in {1..16}; do setsid -w timeout 8 sh -c "while :; do :; done" & done; wait'
event reexec "systemd is upgraded" at_active "systemctl daemon-reexec"
event journald "journald is restarted" at_active "systemctl restart systemd-journald"
event logrotate "The logs are rotated" at_active "mv /var/log/asterisk/messages{,.1} && asterisk -rx 'logger reload' && journalctl --rotate"
event reload "Asterisk reloads its settings" at_active "systemctl reload asterisk"
event database-upgrade "MariaDB's package is upgraded" at_active "dpkg-reconfigure -f noninteractive mariadb-server"
event database-stop "MariaDB is stopped for 6 s" at_active "systemctl stop mariadb && sleep 6 && systemctl start mariadb"
event database-crash "MariaDB crashes" crash mariadb
event overload "A dump locks the call records for 25 s, during 800 calls" overload 25

cluster_event standby-reboot "The standby reboots" reboot_standby
cluster_event standby-power "The standby loses power for 6 s" cut_standby_power 6
cluster_event standby-address "The standby's network settings add the virtual address" add_address_to_standby; doubles_address
cluster_event replication "All replication paths fail for 8 s" cut_replication 8
cluster_event witness-restart "The witness is restarted" run pbx-w "systemctl restart repl-witness"
cluster_event last-host "The standby loses power, and 8 s later the Internet line fails for 8 s" leave_last_host 8
cluster_event witness-away "The Internet line is down, and the standby's \`repld\` stops for 8 s" without_witness stop_standby 8
cluster_event no-majority "The Internet line is down, and the standby loses power for 6 s" without_witness cut_standby_power 6; may silence "$no_lease"
cluster_event supervisor-pause "\`auto-failover\` is paused for 3 s" pause_supervisor 3
cluster_event supervisor-hang "\`auto-failover\` hangs" replace STOP replicator-failover@pbx; may silence "P4: nothing checks the lease meanwhile"
cluster_event silencer-kill "\`repl-silencer\` is killed" kill_silencer

event stun-10 "The host is stopped for 10 s" stun 10; may end "$looks_dead"; doubles_address
event cables-10 "The host's cables are pulled for 10 s" pull_cables 10; may end "$looks_dead"
event phones-30 "The host loses the phones' network for 30 s" cut_phones 30; may end "Failover: the service goes to a host that the phones can reach"
event asterisk-crash "Asterisk crashes" crash asterisk
event asterisk-freeze "Asterisk freezes, and an operator kills it after 40 s" freeze_asterisk 40
event power "The host loses power for 15 s" cut_power 15

event queue-20 "The host's only disk stalls for 20 s, and a dump fills its queue" stall_with_full_queue 20; on_kernel
event memory "A process takes all memory" exhaust_memory; on_kernel
cluster_event repld-kill "\`repld\` crashes" crash repld@pbx; on_kernel; may silence "$no_lease"
cluster_event repld-restart "\`systemctl restart repld@pbx\`" at_active "systemctl restart repld@pbx"; on_kernel; may silence "$no_lease"
cluster_event update "An update of all machines, with \`replctl restart\`" update_site; on_kernel
cluster_event supervisor-kill "\`auto-failover\` crashes" crash replicator-failover@pbx; on_kernel; may silence "P4: nothing checks the lease meanwhile"

at_active() { run "$active" "$1"; }
# each_host COMMAND: runs the command with each host as its argument
each_host() { local n; for n in $(hosts); do "$1" "$n"; done; }
# outlast SECONDS: lets a fault last that long. The cluster must have audio again before the repair.
outlast() {
    local mark
    mark=$(call_mark)
    sleep "$1"
    ! is_cluster || wait_for 12 "the cluster recovers without a repair" has_audio_since "$mark"
}

# --- Networks

unplug() { printf 'link set %s nomaster\n' "$1"-{0,1} | outside ip -batch - || die "cannot unplug $1"; }
plug() { printf 'link set %s master %s\n' "$1-0" br0 "$1-1" br1 | outside ip -batch - || die "cannot plug in $1"; }
switch_off() { each_host unplug; sleep "$1"; each_host plug; }
set_links() { printf "link set %s $1\n" "$active"-{0,1} | outside ip -batch - || die "cannot set the links $1"; }
pull_cables() { set_links down; sleep "$1"; set_links up; }
cut_for() { cut_cable "$1" "$2"; sleep "$3"; mend_cable "$1" "$2"; }
cut_phones() { cut_cable "$active" phones; outlast "$1"; mend_cable "$active" phones; }
cut_replication() { cut_paths "$active"; sleep "$1"; mend_paths "$active"; }

# The machines have no network manager, so these functions do what it would.
configure_network() {
    run "$1" "ip address replace 10.0.0.${number_of[$1]}/24 dev eth0 && ip address replace 192.0.2.1${number_of[$1]}/24 dev eth1 && ip route replace default via 192.0.2.1"
    is_cluster || run "$1" "ip address replace $address/24 dev eth1"
}
drop_carrier() { outside ip link set "$1-1" down; run "$1" "ip -4 address flush dev eth1"; }
restore_carrier() { outside ip link set "$1-1" up; configure_network "$1"; }
lose_carrier() { each_host drop_carrier; sleep "$1"; each_host restore_carrier; }
restart_network() {
    at_active 'for n in eth0 eth1; do ip -4 address flush dev $n; ip link set $n down; done; sleep 1; ip link set eth0 up; ip link set eth1 up'
    configure_network "$active"
}

reload_firewall() {
    nsenter -t "$(< "$T/$active/init")" -n nft -f - << 'END' || die "nft"
flush ruleset
table ip filter { chain input { type filter hook input priority 0; tcp dport 23 drop; }; }
END
}

standby_lacks_address() { [ -z "$(on "$standby" "ip address show to $address")" ]; }
add_address_to_standby() {
    run "$standby" "ip address add $address/24 dev eth1"
    wait_for 6 "the standby removes the address" standby_lacks_address
}

# --- Hosts

# The host neither runs nor receives.
stun() {
    unplug "$active"
    echo 1 > "$T/cgroup/$active/cgroup.freeze"
    sleep "$1"
    plug "$active"
    echo 0 > "$T/cgroup/$active/cgroup.freeze"
}
cut_power() { power_off "$active"; outlast "$1"; power_on "$active"; }
cut_standby_power() { power_off "$standby"; sleep "$1"; power_on "$standby"; }
reboot_standby() { reboot_machine "$standby"; }
stop_standby() { run "$standby" "systemctl stop repld@pbx && sleep $1 && systemctl start repld@pbx"; }
without_witness() { cut_cable pbx-w internet; sleep 5; "$@"; mend_cable pbx-w internet; }
leave_last_host() {
    power_off "$standby"
    sleep "$1"
    cut_for pbx-w internet "$1"
    power_on "$standby"
}

# Only a guest has memory of its own to exhaust. Each page of its processes can need a mapping on this
# machine, which limits a process to 256 MiB. So a file in memory takes the rest, and the process gets
# the score that it would have as the largest one.
exhaust_memory() {
    has_own_kernel "$active" || die "$active shares this machine's memory"
    at_active "mount -t tmpfs -o size=100%,X-mount.mkdir tmpfs /run/leak &&
        fallocate -l \$(awk '/MemAvailable/ { print \$2 - 100000 }' /proc/meminfo)KiB /run/leak/file || exit
        systemd-run --wait -u leak -p OOMScoreAdjust=1000 tail /dev/zero
        umount /run/leak && dmesg | grep 'Killed process .*(tail)'"
}

# --- Disks

freeze_disk() { mountpoint -q "$T/$1/disk" && fsfreeze -f "$T/$1/disk" || die "cannot stall the disk of $1"; }
thaw_disk() { fsfreeze -u "$T/$1/disk"; }
stall_disk() { freeze_disk "$active"; sleep "$1"; thaw_disk "$active"; }
stall_all_disks() { each_host freeze_disk; sleep "$1"; each_host thaw_disk; }
# The dump starts before the stall, which may keep any new command from starting. Its first read is
# larger than the queue of the guest's disk, and its second one needs the volume.
stall_with_full_queue() {
    local disk=$T/$active/root.disk share=$T/$active/share dump
    rm -f "$share"/dump-*
    at_active "dd if=$mariadb_data/ibdata1 of=/dev/null iflag=direct bs=1M count=1 && sleep 0.1 && : > /share/dump-ready
        until [ -e /share/dump-begins ]; do sleep 0.1; done
        dd if=/dev/ubda of=/dev/null iflag=direct bs=128M skip=$((32 + RANDOM % 30)) count=1 &
        until read -r reads writes < /sys/block/ubda/inflight && ((reads + writes >= $queue_full)); do sleep 0.1; done
        : > /share/dump-waits
        dd if=$mariadb_data/ibdata1 of=/dev/null iflag=direct bs=1M count=1 && wait" &
    dump=$!
    wait_for 10 "the dump is ready" test -e "$share/dump-ready"
    stall_queued_disk "$disk"
    : > "$share/dump-begins"
    sleep "$1"
    [ -e "$share/dump-waits" ] || { resume_queued_disk "$disk"; die "the dump has not filled the queue"; }
    resume_queued_disk "$disk"
    wait $dump || die "the dump has failed"
}
# The open directory lets the backup thaw the file system even if it was unmounted meanwhile.
freeze_file_system() { at_active "cd $mariadb_data && mountpoint . && fsfreeze -f . && sleep $1 && fsfreeze -u ."; }
# fill DIRECTORY SECONDS: ext4 keeps the blocks of a failed fallocate
fill() { at_active "mountpoint $1 && ! fallocate -l 7G $1/filler && df --output=avail $1 | grep -w 0 && sleep $2 && rm -f $1/filler"; }

# --- Processes

main_pid() { on "$active" "systemctl show -P MainPID $1" | grep -vx 0; }
# replace SIGNAL UNIT: signals the unit's main process, and waits until that process is gone
replace() {
    local pid
    pid=$(main_pid "$2") || die "$2 does not run"
    at_active "kill -$1 $pid && timeout 150 tail -s 0.2 --pid $pid -f /dev/null"
}
# The pause is longer than a lease, so that a late reaction counts for this event.
crash() { replace KILL "$1"; sleep 5; }
# suspend_for UNIT SIGNAL COMMAND...: stops the main process, and signals it after the command
suspend_for() {
    local pid
    pid=$(main_pid "$1") || die "$1 does not run"
    at_active "kill -STOP $pid"
    "${@:3}"
    at_active "[ ! -d /proc/$pid ] || kill -$2 $pid"
}
pause_supervisor() { suspend_for replicator-failover@pbx CONT sleep "$1"; }
freeze_asterisk() { suspend_for asterisk KILL outlast "$1"; }
kill_silencer() {
    at_active 'kill -KILL $(pgrep -x repl-silencer)'
    wait_for 10 "a new silencer runs" on "$active" "pgrep -x -r R,S repl-silencer > /dev/null"
}

# Asterisk's queue of records passes its high-water mark, and it then ignores new requests.
overload() {
    run "$active" "bash -s $1" << 'END'
mariadb -Ne "lock table asteriskcdrdb.cdr read; do sleep($1)" &
mkdir -p /var/spool/asterisk/tmp && cd /var/spool/asterisk/tmp || exit
for batch in {1..10}; do
    sleep 0.5
    for i in {1..80}; do printf 'Channel: Local/701@phones\nApplication: NoOp\n' > $batch-$i.call; done
    chown asterisk: ./*.call && mv ./*.call ../outgoing/
done
wait
END
    outside "$here/asterisk/answer.py" "$address" > /dev/null || die "Asterisk does not recover"
}
