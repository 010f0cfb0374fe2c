# shellcheck shell=bash disable=SC2154,SC2034
# Machines: hosts of namespaces.sh that boot their own systemd, in seconds. Source this file after
# lib.sh. All state is in files below $T.
#
# A power cut loses the cache of a mounted volume, but not that of the machine's own disk. The
# machines have no udev and no /dev/nbd*, so volumes are attached with nbdfuse.
. "$here/namespaces.sh"
. "$here/machine-kernel.sh"

# make_machines ROOT NAME...: creates the network, and the machines, which are still off. Each has
# an overlay on the Debian in ROOT.
make_machines() {
    local root=$1 n
    shift
    need setpriv losetup pgrep
    [ -c /dev/fuse ] && [ -c /dev/loop-control ] || skip "no /dev/fuse or no loop devices"
    ln -s "$root" "$T/debian"
    make_switch
    at_end "T=$T remove_machines"
    for n in "$@"; do
        mkdir -p "$T/$n"/{changes/etc,work,root,disk}
        echo "$n" > "$T/$n/changes/etc/hostname"
        echo "127.0.0.1 localhost $n" > "$T/$n/changes/etc/hosts"
        : > "$T/$n/changes/etc/resolv.conf"
        tr -d - < /proc/sys/kernel/random/uuid > "$T/$n/changes/etc/machine-id"
    done
}

remove_machines() {
    local n
    for n in "${!number_of[@]}"; do power_off "$n"; done
}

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
        if has_own_kernel "$n"; then
            mkdir "$T/cgroup/$n" || die "$n is already on"
            (boot_guest "$n" >> "$T/$n-boot.log" 2>&1 < /dev/null &)
        else
            start_host "$n" unshare --pid --cgroup --fork "$here/machine-boot.sh" "$T" "$n"
        fi
    done
    for n in "$@"; do
        wait_for 10 "$n starts systemd" has_systemd "$n"
        wait_for 60 "$n boots" has_booted "$n"
    done
}

# power_off NAME: cuts the power, and sets $cut_at to that time
power_off() {
    local loop sequence
    has_power "$1" || return 0
    end_host "$1" || return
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
