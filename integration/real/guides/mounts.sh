#!/bin/bash
# Tests the disk of clients.md with the mount helper, on three hosts with systemd. pbx-a has a kernel of its
# own with nbd.ko, and the others use nbdfuse. The situations are in the folder beside this file.
# shellcheck disable=SC2154,SC2034,SC2016
. "$(dirname "$0")/../lib.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/situations.sh"

root=$here/../..
debian_name=database debian_suites=("${debian_suites[0]}")
debian_packages=(systemd systemd-sysv dbus udev iproute2 procps kmod e2fsprogs rsync xfsprogs libnbd-bin fuse3 nbd-client postgresql)

# guide_lines HEADING N [LINES]: prints that block of a section of clients.md
guide_lines() {
    awk -v heading="## $1" -v n="$2" '/^## / { on = $0 == heading } on && /^```/ { fences++; next } on && fences == 2 * n - 1' "$root/docs/guides/clients.md" |
        sed -n "${3:-1,\$}{s/32GiB/512MiB/; s/40GiB/64MiB/; p}"
}
set_up_lines() { guide_lines "Set up the disk" "$@"; }
nbd_client_lines() { guide_lines "Attach with plain nbd-client" 1 "$@"; }
is_ok() { status_has pbx-b --all "^pbx is ok"; }
has_all_hosts() { [ "$(on pbx-b "replctl status --json" | grep -c '"connection": *"Connected"')" = 2 ]; }
# is_released HOST: whether it has no device, and is no Primary
is_released() { on "$1" "! ls /run/replicator-attached/* /dev/replicator && replctl status --verbose | head -n 1 | grep Secondary" > /dev/null 2>&1; }
# writes HOST: whether the mount takes a write within a few seconds
writes() { on "$1" "timeout -s KILL 20 sh -c 'date >> /srv/pbx/log && sync /srv/pbx/log'"; }
# reboot_guest: shuts pbx-a down cleanly, and boots it again
reboot_guest() {
    run pbx-a "systemd-run -q --on-active=1 --timer-property=AccuracySec=1ms systemctl poweroff"
    wait_for 30 "pbx-a shuts down" is_empty pbx-a
    # power_off would also remove the cables.
    end_group pbx-a && rm "$T/pbx-a/share/up" && power_on pbx-a
}

set_up() {
    local n
    scratch
    fetch_debian
    make_machines "$debian" "${names[@]}"
    for n in "${names[@]}"; do
        # A device 0:0 hides a file of the lower layer, so the unit is not enabled.
        mkdir -p "$T/$n/changes/etc/systemd/system/multi-user.target.wants"
        mknod "$T/$n/changes/etc/systemd/system/multi-user.target.wants/postgresql.service" c 0 0
    done
    give_own_kernel pbx-a
    power_on "${names[@]}"
    for n in "${names[@]}"; do
        put "$n" /usr/sbin "$bin"/{repld,replctl}
        put "$n" /usr/lib/systemd/system "$root"/tools/packaging/systemd/*
        run "$n" "chmod 644 /usr/lib/systemd/system/repl*; ln -s replctl /usr/sbin/mount.replicator; ln -s replctl /usr/sbin/umount.replicator"
    done
    run pbx-a "$(set_up_lines 1 2)"
    for n in pbx-b pbx-c; do run "$n" "$(init_for_others < "$T/commands.log")"; done
    for n in "${names[@]}"; do run "$n" "$(set_up_lines 2 1)"; done
    refused pbx-a "data is blank: to make a file system" "mount /srv/pbx"
    is_released pbx-a || die "the refused mount has left something behind"
    run pbx-a "$(set_up_lines 2 2)"
}
# Between two situations, pbx-a has the mount.
settle() {
    wait_for 40 "the cluster is whole" is_ok
    writes pbx-a || die "the mount on pbx-a takes no write"
}

run_situations "$@"
