# shellcheck shell=bash disable=SC2034
# Shared code of the guests with systemd, which run three hosts in one User-mode Linux. pbx-a is the
# guest itself, with systemd as PID 1. The other two hosts are namespaces, of one of two kinds:
#
#   make_hosts    own mounts and host name; repld is started by hand
#   start_hosts   all namespaces, with their own systemd and address
#
# The script that sources this file runs several times. As PID 1 of a host, it mounts writable
# directories over the read-only root and executes systemd. On pbx-a, systemd then runs the script
# again as checks.service, once in each boot.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C
share=/mnt/share

become_systemd() {
    local dir unit file
    mount -t proc proc /proc 2> /dev/null
    mount -t sysfs sys /sys 2> /dev/null
    mount -t devtmpfs dev /dev 2> /dev/null
    mountpoint -q /mnt || mount -t tmpfs tmpfs /mnt
    mkdir /mnt/etc /mnt/share
    mount -t hostfs -o "$SHARE" none /mnt/share
    # Give modprobe the directory layout that it expects: User-mode Linux keeps its modules
    # elsewhere.
    mkdir -p /mnt/modules/lib/modules
    ln -s "/usr/lib/uml/modules/$(uname -r)" "/mnt/modules/lib/modules/$(uname -r)"

    # Build a minimal /etc, so that systemd does not start the real machine's units.
    for file in passwd group nsswitch.conf ld.so.cache mke2fs.conf; do
        [ -e "/etc/$file" ] && cp -a "/etc/$file" /mnt/etc/
    done
    # A writable overlay on /usr lets each host install its own programs.
    modprobe -d /mnt/modules overlay
    mkdir -p /mnt/usr/{new,work}
    mount -t overlay -o lowerdir=/usr,upperdir=/mnt/usr/new,workdir=/mnt/usr/work overlay /usr
    for dir in /etc /var /srv /tmp /run; do mount -t tmpfs -o mode=755 tmpfs "$dir"; done
    chmod 1777 /tmp
    cp -a /mnt/etc/. /etc/
    mkdir -p /etc/systemd/system /etc/replicator /etc/apt/{apt.conf,sources.list,preferences}.d /var/{lib,log,tmp} /var/{lib,cache}/apt
    [ ! -e /mnt/share/dpkg ] || cp -r /mnt/share/dpkg /var/lib/
    ln -s /run /var/run
    ln -s /proc/self/mounts /etc/mtab
    echo "${HOST:-pbx-a}" > /etc/hostname
    tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id

    # Mask the distribution's boot units, except for the journal and udev, which reports devices to
    # systemd.
    for unit in console-getty.service /lib/systemd/system/{sysinit,sockets,timers,local-fs,multi-user,getty}.target.wants/*; do
        case ${HOST:-}$unit in
            *.target | */systemd-journald.s* | */systemd-journald-dev-log.socket) ;;
            /*/systemd-udevd*.s* | /*/systemd-udev-trigger.service) ;;
            *) : > "/etc/systemd/system/${unit##*/}" ;; # masked
        esac
    done
    if [ -n "${HOST:-}" ]; then
        ln -s /lib/systemd/system/multi-user.target /etc/systemd/system/default.target
        container=namespaces exec /lib/systemd/systemd --show-status=false
    fi
    touch /mnt/share/up
    echo boot >> /mnt/share/boots
    cat > /etc/systemd/system/checks.target << END
[Unit]
Wants=checks.service multi-user.target
AllowIsolate=yes
END
    ln -s checks.target /etc/systemd/system/default.target
    cat > /etc/systemd/system/checks.service << END
[Unit]
# Stop after repld, because the other hosts run inside this unit.
Before=repld@pbx.service
SuccessAction=poweroff-force
FailureAction=poweroff-force

[Service]
Environment=SHARE=$SHARE
ExecStart=/mnt/share/guest checks
StandardOutput=append:/mnt/share/commands.log
StandardError=inherit
LimitMEMLOCK=infinity
# Hosts with their own systemd create their control groups below this unit.
Delegate=yes
END
    # A guest can define this function to prepare each boot of pbx-a.
    ! declare -F before_systemd > /dev/null || before_systemd
    # An empty $container keeps systemd from detecting a container in the real machine's files.
    container='' exec /lib/systemd/systemd
}
# A host of start_hosts begins like the guest: with the real machine's root, and none of pbx-a's
# mounts.
become_host() {
    mkdir -p /mnt/root
    mount -t hostfs -o ro none /mnt/root
    mount -t tmpfs tmpfs /mnt/root/mnt
    # The kernel's NBD client works only in the first network namespace, so keep that reachable for
    # nbd-client.
    touch /mnt/root/mnt/network
    mount --bind /proc/1/ns/net /mnt/root/mnt/network
    cd /mnt/root && pivot_root . . && umount -l . && cd / && HOST=$1 exec "$SHARE/guest"
}
case $$:${1:-} in
    1:) become_systemd ;;
    1:host) become_host "$2" ;;
    *:checks) ;;
    *) exit 2 ;;
esac

export MODPROBE_OPTIONS="-d /mnt/modules"
exec < /dev/null
boot=$(wc -l < $share/boots)

keep_journal() { timeout -k 5 60 journalctl -b --no-pager > "$share/journal-$boot.log" 2>&1; }
# shellcheck source=guest-words.sh
. "$share/guest-words.sh"
# Saves the logs. The commands have time limits, because a hung host may block them too.
keep() {
    local init
    timeout -k 5 20 ps axo pid,stat,wchan:24,args > "$share/processes.log" 2>&1
    keep_journal
    [ -e $share/failed ] || return 0
    # Add the stacks of blocked tasks, and the journals of the hosts that have their own systemd.
    echo w > /proc/sysrq-trigger
    dmesg > $share/kernel.log
    for init in $(pgrep -x systemd | grep -vx 1); do
        timeout -k 5 20 nsenter -t "$init" -m -p journalctl -b --no-pager > "$share/journal-$(cat "/proc/$init/root/etc/hostname").log" 2>&1
    done
}

# Bounds every wait of the guest, whether a command, a pipe or the kernel hangs. The test fails if
# it logs nothing for five minutes, or when the host's time limit is over. The hung processes
# are not killed, so the logs show them.
watch_for_stall() {
    local limit=300 since=$SECONDS sizes before=
    while sleep 5; do
        sizes=$(stat -c %s $share/commands.log $share/progress)
        [ "$sizes" = "$before" ] || since=$SECONDS before=$sizes
        [ -e $share/overdue ] || [ $((SECONDS - since)) -ge "$limit" ] || continue
        fail "no output for $((SECONDS - since)) s; the last command was $(grep -a '^pbx-.# ' $share/commands.log | tail -n 1)"
    done
}
# The subshell keeps the watcher out of this shell's jobs, so that "wait" ignores it.
(watch_for_stall &)

declare -A holder=() daemon=()
# A command of `on` runs in $share/source.
host_kind=guest_host
on_guest_host() {
    echo "$1# $2" >&2
    if [ "$1" = pbx-a ]; then
        (cd $share/source && bash -c "$2")
    else
        nsenter -t "${holder[$1]}" -m -u -i -n -p -C bash -c "cd $share/source; $2"
    fi
}
# block N [FROM [TO]]: prints lines of a code block from the guides
block() { sed -n "${2:-1},${3:-${2:-\$}}p" "$share/block-$1"; }
# page HOST N [FROM [TO]]: runs those lines on the host, and fails if any line fails
page() {
    local line
    while read -r line; do
        [ -z "$line" ] || run "$1" "$line" < /dev/null
    done < <(block "${@:2}")
}
# allow_slow_disks HOST...: raises the disk timeout of nodes that "replctl init" has set up. All disks
# are files on one real disk, which can stall for longer than the default of one second. The Primary
# then demotes itself, and without automatic failover its device waits forever.
allow_slow_disks() {
    local n
    for n in "$@"; do run "$n" "printf '\n[policy]\ndisk_timeout_ms = 30000\n' >> /etc/replicator/pbx.toml && replctl adjust"; done
}
by_hand() { # HOST: starts its repld without systemd
    nsenter -t "${holder[$1]}" -m -u repld >> "$share/$1.log" 2>&1 &
    daemon[$1]=$!
}
# field HOST EXPRESSION: prints a Python expression on s, the host's status
field() {
    on "$1" "replctl status --json" |
        /usr/bin/python3 -c 'import json, sys; s = json.load(sys.stdin); print(eval(sys.argv[1]))' "$2"
}
is() { [ "$(field "$1" "$2" 2> /dev/null)" = "$3" ]; }
settled() { is "$1" 'all(p["connection"] == "Connected" and p["disk_state"] == "UpToDate" and p["behind_bytes"] == 0 for p in s["peers"])' True; }

# Creates the addresses, and the hosts with their disks: /dev/ubda for pbx-a, and so on.
make_hosts() {
    local i n
    must ip link set lo up
    for i in 1 2 3; do must ip addr add "10.0.0.$i/24" dev lo; done
    for n in pbx-b pbx-c; do
        unshare -m -u --propagation private sleep infinity &
        holder[$n]=$!
        within 10 grep -q sleep "/proc/$!/comm"
        run $n "hostname $n && mkdir -p /run/replicator-$n && mkdir -p /var/lib/replicator /run/replicator"
        run $n "mount --bind /run/replicator-$n /run/replicator"
    done
    mkdir -p /var/lib/replicator
    for i in a b c; do
        run "pbx-$i" "mount /dev/ubd$i /var/lib/replicator"
    done
}

# Hides the device records of pbx-a from the hosts of make_hosts. Otherwise their nodes report those
# devices as their own waiting mounts, and the guard of pbx-a finds no node that can take over.
# Call this after the last attach: a detach removes the directory, and with it these mounts.
hide_devices() {
    local n
    for n in pbx-b pbx-c; do run $n "mount -t tmpfs tmpfs /run/replicator-attached"; done
}

# boot_host HOST ADDRESS: boots a host that shares only the kernel with the others
boot_host() {
    local group
    group=/sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)/$1
    mkdir -p "$group"
    (
        echo "$BASHPID" > "$group/cgroup.procs"
        exec unshare --mount --uts --ipc --net --pid --cgroup --fork $share/guest host "$1"
    ) >> "$share/$1.log" 2>&1 &
    within 10 pgrep -P $! > /dev/null
    holder[$1]=$(pgrep -P $!)
    must ip link add "to-$1" type veth peer name eth0 netns "${holder[$1]}"
    must ip link set "to-$1" up master hosts
    # Until the host executes systemd, a command on it may still see the files of pbx-a.
    within 60 grep -qx systemd "/proc/${holder[$1]}/comm"
    within 60 booted "$1"
    run "$1" "ip link set lo up && ip link set eth0 up && ip addr add $2/24 dev eth0"
    run "$1" "printf '#!/bin/sh\nexec nsenter --net=/mnt/network /usr/sbin/nbd-client \"\$@\"\n' > /usr/local/sbin/nbd-client && chmod 755 /usr/local/sbin/nbd-client"
}
booted() { on "$1" "systemctl is-system-running" | grep -qE 'running|degraded'; }

# start_hosts: starts all three hosts, each with its disk
start_hosts() {
    local i
    must modprobe -a bridge veth
    must ip link set lo up
    must ip link add hosts type bridge
    must ip link set hosts up
    must ip addr add 10.0.0.1/24 dev hosts
    boot_host pbx-b 10.0.0.2
    boot_host pbx-c 10.0.0.3
    for i in a b c; do
        run "pbx-$i" "mkdir -p /var/lib/replicator && mount /dev/ubd$i /var/lib/replicator"
    done
}

# Reads the output of init, and prints the command for the next host. A guest has no awk.
init_for_next() { sed -n '/ init .*--secret/h; /asks for the secret/{s/.* /echo /; G; s/\n/ |/p}' | grep .; }
