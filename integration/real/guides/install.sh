#!/bin/bash
# Runs the three set-ups of clients.md and install.md exactly as printed, on hosts with systemd in a
# User-mode Linux guest. Each begins with unused hosts, so the guest boots once for each.
#
#   install.sh [--list | NAME...]   all set-ups, or only the named ones
#
#   three-hosts    the plain disk, with nbd-client on two hosts. Then the serving host is killed, and another
#                  host must have the written data
#   two-hosts      the Primary's host shuts down while the other host is away, and must wait for it
#   step-by-step   also moving the service and copying a disk in, from clients.md, and repld's unit
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"

three_hosts() {
    local commands
    share_package
    blocks three "Set up the disk" clients
    blocks guide "Attach with plain nbd-client" clients
    blocks two "Two hosts and a witness" install
    sed -i 's/--undo 40GiB/--undo 64MiB/' "$share/block-three-1"
    # Block 1 is typed on each host, like the first line of block 2. Each program in a list counts.
    programs_in() { sed -E '/^#/d; s/&&|\|\||[;|]/\n/g' "$share/block-three-$1" | grep -c '[^ ]'; }
    commands=$((${#names[@]} * ($(programs_in 1) + 1) + $(programs_in 2) - 1))
    [ "$commands" -le 12 ] || die "it takes $commands commands"
    boot_hosts three-hosts
    until_halted 600
}

two_hosts() {
    local commands
    share_package witness
    blocks two "Two hosts and a witness" install
    sed -i 's/203.0.113.5/10.0.0.3/' "$share"/block-two-*
    lines_in() { grep -c '^[^#]' "$share/block-two-$1"; }
    commands=$(($(lines_in 1) + 2 * $(lines_in 2) + $(lines_in 3)))
    [ "$commands" -le 12 ] || die "it takes $commands commands"
    boot_hosts two-hosts
    until_halted 900
}

step_by_step() {
    boot_hosts step-by-step
    until_halted 600
    # After the shutdown, the store of pbx-a must be a cleanly unmounted file system with the last
    # write.
    debugfs -R "dump pbx/data.img $T/data.img" "$T/pbx-a.disk" 2> /dev/null
    debugfs -R "dump last $T/last" "$T/data.img" 2> /dev/null
    [ "$(sha256sum < "$T/last")" = "$(sed -n 's, \./last$, -,p' "$share/sums")" ] || guest_failed "what was written last is not in the store"
    e2fsck -fn "$T/data.img" > "$T/fsck" 2>&1 || guest_failed "the store is no clean ext4: $(cat "$T/fsck")"
    say "it was unmounted before its disk went away: all is there, ext4 is clean"
}

set_ups=(three-hosts two-hosts step-by-step)
check_names "${set_ups[*]}" "$@"
[ $# != 0 ] || set -- "${set_ups[@]}"
need_root
need nbd-client mkfs.ext4 debugfs modprobe ip nsenter sha256sum nbdcopy qemu-img losetup dh apt awk
need_systemd
need_guest
for name in "$@"; do
    say "$name"
    (scratch && share_hosts "$here/guides/install/$name-guest.sh" && "${name//-/_}") || exit
done
