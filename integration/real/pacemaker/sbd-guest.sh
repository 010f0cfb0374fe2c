#!/bin/bash
# The init of the guest of sbd.sh. Each of the first two boots ends with a reset by sbd.
. "${0%/*}/../guest-init.sh"
echo >> "$share/boots"
boots=$(wc -l < "$share/boots")
[ "$boots" = 1 ] || [ -e "$share/reset-$((boots - 1))" ] || fail "boot $((boots - 1)) has ended too early"
must insmod "/usr/lib/uml/modules/$(uname -r)/kernel/drivers/watchdog/softdog.ko" nowayout=0
must hostname pbx-a
# sbd writes only to syslog.
/usr/bin/python3 -uSc 'import socket as s; log = s.socket(s.AF_UNIX, s.SOCK_DGRAM); log.bind("/dev/log")
while True: print(log.recv(4096).decode())' >> "$share/syslog.log" &
within 10 test -S /dev/log
# The first watchdog is that of User-mode Linux, which needs a helper on the host.
watchdogs=(/dev/watchdog[0-9])
export SBD_WATCHDOG_DEV=${watchdogs[-1]} SBD_SYNC_RESOURCE_STARTUP=no SBD_MOVE_TO_ROOT_CGROUP=no

# is_reset_after COMMAND...
is_reset_after() {
    touch "$share/reset-$boots"
    "$@"
    sleep 90
    fail "no reset after: $*"
}

on_disk() { sbd -d /dev/ubda "$@" >> "$share/sbd.log" 2>&1; }
is_stopped() { ! pgrep -f '^sbd' > /dev/null; }
with_a_disk() {
    must on_disk -1 10 -4 12 create
    must on_disk -P -P -p /run/sbd.pid watch
    must kill "$(< /run/sbd.pid)"
    within 10 is_stopped
    must on_disk message pbx-a reset
    say "a fence succeeds while sbd is stopped"
    must on_disk -P -P -p /run/sbd.pid watch
    sbd -d /dev/ubda list | grep -q 'pbx-a.clear' || fail "sbd has kept the message"
    say "its next start erases the message, and the host runs on"
    is_reset_after on_disk message pbx-a reset
}

has_members() { corosync-quorumtool -s 2> /dev/null | grep -q "^Nodes: *$1$"; }
with_the_watchdog_alone() {
    cat > /run/corosync.conf << 'END'
totem {
  version: 2
  cluster_name: pbx
  token: 5000
}
system {
  state_dir: /run/NAME
}
logging {
  to_stderr: yes
}
quorum {
  provider: corosync_votequorum
  two_node: 1
}
nodelist {
  node {
    name: pbx-a
    nodeid: 1
    ring0_addr: 10.0.0.1
  }
  node {
    name: pbx-b
    nodeid: 2
    ring0_addr: 10.0.0.2
  }
}
END
    mkdir /run/pbx-{a,b}
    must insmod "/usr/lib/uml/modules/$(uname -r)/kernel/drivers/net/veth.ko"
    must ip netns add pbx-b
    must ip link add one type veth peer two netns pbx-b
    ip address add 10.0.0.1/24 dev one && ip link set one up
    ip -n pbx-b address add 10.0.0.2/24 dev two && ip -n pbx-b link set two up && ip -n pbx-b link set lo up
    sed s/NAME/pbx-a/ /run/corosync.conf > /run/pbx-a.conf
    sed s/NAME/pbx-b/ /run/corosync.conf > /tmp/pbx-b.conf
    corosync -f -c /run/pbx-a.conf > "$share/pbx-a.log" 2>&1 &
    # The second Corosync needs its own name and lock file.
    ip netns exec pbx-b unshare --uts sh -c 'hostname pbx-b && mount -t tmpfs run /run && mkdir /run/pbx-b && exec corosync -f -c /tmp/pbx-b.conf' > "$share/pbx-b.log" 2>&1 &
    local other=("$!")
    within 20 has_members 2
    SBD_WATCHDOG_TIMEOUT=10 must sbd -v -P -P -c -p /run/sbd.pid watch >> "$share/sbd.log" 2>&1
    # sbd counts the other hosts' sbd. That one has no watchdog, because both share this kernel.
    SBD_WATCHDOG_DEV=/dev/null must ip netns exec pbx-b sbd -P -P -c -W -W -n pbx-b -p /run/other.pid watch >> "$share/sbd.log" 2>&1
    # A healthy pair outlasts the watchdog's time-out.
    sleep 20
    say "without a disk, the death of the other host resets this one"
    other+=("$(tr -d ' ' < /run/other.pid)")
    other+=("$(pgrep -P "${other[1]}")")
    is_reset_after kill -KILL "${other[@]}"
}

case $boots in
    1) with_a_disk ;;
    2) with_the_watchdog_alone ;;
    *) touch "$share/passed" && off ;;
esac
