# shellcheck shell=bash disable=SC2154,SC2034
# Three User-mode Linux guests with systemd, our package and real DRBD 9. Source this file after lib.sh.
#
#   DRBD9_MODULES   a folder with drbd.ko, drbd_transport_tcp.ko and handshake.ko for the guests' kernel
#   DRBD9_UTILS     replaces the installed drbd-utils: a folder with drbdadm, drbdsetup and drbdmeta, the
#                   agents in ocf/, the units in systemd/, and the files of /usr/lib/drbd in lib/
#
# The unit `calls` appends numbered records to /srv/pbx/calls, and logs each durable one outside its guest.
[ -e "${DRBD9_MODULES:-/nonexistent}/drbd_transport_tcp.ko" ] || skip "DRBD9_MODULES names no folder with the modules of DRBD 9"
need dh
. "$here/drbd/drbd-guests.sh"
need_systemd
guest_init=$here/drbd/nine-hosts-guest.sh guest_memory=1G

# The files that each guest installs. A script adds its own before start_drbd.
files=$T/files
mkdir -p "$files"/{etc/systemd/system,usr/local/bin}
share=$T/package
mkdir -p "$share/source"
share_package
dpkg-deb --extract "$share"/source/replicator_*.deb "$files" || die "dpkg-deb"
rm -r "${files:?}/usr/share"
if [ -n "${DRBD9_UTILS:-}" ]; then
    mkdir -p "$files"/usr/lib/{drbd,ocf/resource.d/linbit}
    cp "$DRBD9_UTILS"/drbd{adm,setup,meta} "$files/usr/sbin/" &&
        cp "$DRBD9_UTILS"/ocf/* "$files/usr/lib/ocf/resource.d/linbit/" &&
        cp "$DRBD9_UTILS"/systemd/* "$files/usr/lib/systemd/system/" &&
        cp -r "$DRBD9_UTILS"/lib/* "$files/usr/lib/drbd/" || die "DRBD9_UTILS is incomplete"
fi
cp "$DRBD9_MODULES"/*.ko "$here/guest-systemd.sh" "$files/"
cp "$guest_init" "$files/guest"
cat > "$files/usr/local/bin/calls" << 'END'
#!/bin/bash
device=$(findmnt -n -o SOURCE /srv/pbx) n=$(cat /srv/pbx/calls 2> /dev/null | wc -l)
exec 9<> <(:)
while echo $((++n)) >> /srv/pbx/calls && sync -f /srv/pbx; do
    echo "$n $HOSTNAME $device" >> /mnt/share/acknowledged
    read -r -t 0.5 -u 9
done
exit 1
END
chmod 755 "$files/usr/local/bin/calls"
printf '[Service]\nExecStart=/usr/local/bin/calls\n' > "$files/etc/systemd/system/calls.service"
# A guest's disk has no serial number, and a store needs a lasting name.
mkdir -p "$files/etc/udev/rules.d"
echo 'KERNEL=="ubda", ENV{ID_SERIAL}="disk"' > "$files/etc/udev/rules.d/59-serial.rules"

# start_drbd RESOURCE OPTIONS: boots the guests, and leaves DRBD up and Secondary with an empty XFS
start_drbd() {
    local n
    resource=$1
    mkdir "$files/etc/drbd.d"
    echo 'global { usage-count no; } include "drbd.d/*.res";' > "$files/etc/drbd.conf"
    cat > "$files/etc/drbd.d/$resource.res" << END
resource $resource {
    options { quorum majority; $2 }
    net { ping-timeout 100; }
    disk { c-plan-ahead 0; resync-rate 200M; }
    device /dev/drbd0;
    disk /dev/ubda;
    meta-disk internal;
    on pbx-a { node-id 0; address 10.77.0.1:7789; }
    on pbx-b { node-id 1; address 10.77.0.2:7789; }
    on pbx-c { node-id 2; address 10.77.0.3:7789; }
    connection-mesh { hosts pbx-a pbx-b pbx-c; }
}
END
    for n in "${names[@]}"; do add_guest "$n" ubda 48; done
    for n in "${names[@]}"; do run "$n" "grep '^version: 9' /proc/drbd && drbdadm create-md --force $resource && drbdadm up $resource"; done
    wait_for 30 "DRBD connects" is_connected pbx-a
    run pbx-a "drbdadm new-current-uuid --clear-bitmap $resource/0"
    await_drbd
    # The three variables let mkfs.xfs make a file system this small.
    run pbx-a "drbdadm primary $resource && TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q -K /dev/drbd0 &&
        udevadm settle && drbdadm secondary $resource"
    bytes=$(($(on pbx-a "cat /sys/block/drbd0/size") * 512))
}
drbd_version() { on pbx-a "cat /sys/module/drbd/version"; }
is_connected() { on "$1" "[ \$(drbdadm cstate $resource | grep -cx Connected) = 2 ]"; }
# "finish" admits only the hosts that are connected at that moment.
has_both_peers() { on "$1" "[ \$(replctl status --json | grep -o '\"Connected\"' | wc -l) = 2 ]"; }
is_synced() { on "$1" "[ \$(drbdsetup status $resource | grep -c 'disk:UpToDate') = 3 ]"; }
await_drbd() {
    local n
    for n in "${names[@]}"; do wait_for 60 "DRBD on $n has three current copies" is_synced "$n"; done
}

# shut_down HOST...: a clean shutdown
shut_down() {
    local n
    for n in "$@"; do run "$n" "systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl poweroff"; done
    for n in "$@"; do
        wait_for 120 "$n has shut down" is_off "$n"
        power_off "$n" 2> /dev/null
    done
}
boot_up() {
    local n
    for n in "$@"; do power_on "$n"; done
    for n in "$@"; do run "$n" "systemctl is-system-running --wait || { systemctl --failed; false; }"; done
}

# prepare_move HOST: writes the config on all hosts. $steps gets the commands that init prints on DRBD's Primary.
prepare_move() {
    local n
    on "$1" "replctl init pbx --from-drbd $resource" > "$steps" || die "init"
    for n in "${names[@]}"; do
        [ "$n" = "$1" ] || run "$n" "$(init_for_others < "$steps")"
        # All disks are files on one real disk, which can stall.
        run "$n" "printf '\n[policy]\ndisk_timeout_ms = 30000\n' >> /etc/replicator/pbx.toml && sync"
    done
}

# old_copies HOST...: prints checksums of the data on their disks
old_copies() {
    local n
    for n in "$@"; do head -c "$bytes" "$T/$n/disk" | sha256sum; done
}

records() { cat "$T"/pbx-?/share/acknowledged | sort -n; }
# writes_on HOST DEVICE: checks that the service writes there, and has every acknowledged record. A
# service on an old copy would use a number again.
writes_on() {
    local last
    wait_for 60 "the service writes to $2 on $1" has_new_records "$1" "$2" "$(records | wc -l)"
    [ -z "$(records | cut -d ' ' -f 1 | uniq -d)" ] || die "the service has used a record's number twice"
    read -r last _ < <(records | tail -n 1)
    run "$1" "[ \"\$(head -n $last /srv/pbx/calls)\" = \"\$(seq $last)\" ]"
}
has_new_records() { [ "$(records | tail -n +$(($3 + 1)) | grep -c " $1 $2$")" -ge 3 ]; }
# Prints the host of the newest record.
writer() { records | tail -n 1 | cut -d ' ' -f 2; }
has_other_writer() { [ "$(writer)" != "$1" ]; }

after_failure() {
    local n
    for n in "${names[@]}"; do
        [ -n "${guests[$n]:-}" ] && ! is_off "$n" || continue
        echo "--- the journal of $n"
        # If a guest hangs, the wait for it must not call this function again.
        (after_failure() { :; } && on "$n" "journalctl -b --no-pager -n 40")
    done >&2
}
