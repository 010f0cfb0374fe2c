#!/bin/bash
# PID 1 of the guest of mount-faults.sh. Each part begins and ends with pbx-a as Primary, and
# without a device.
. "$(dirname "$0")/../guest-nodes.sh"

record=/run/replicator-attached/dev-nbd0
attach() { does 0 pbx-a attach --timeout 120 "$@" raw /dev/nbd0; }
detach() { does 0 pbx-a detach --timeout 60 /dev/nbd0; }
# Starts a write of 1 MiB, which leaves its exit code in /run/written. Its pid is in /run/writer.
write_later() {
    rm -f /run/written
    head -c 1M /dev/urandom > /run/data
    (
        dd if=/run/data of=/dev/nbd0 bs=1M oflag=direct conv=nocreat status=none &
        echo $! > /run/writer
        wait $!
        echo $? > /run/written
    ) &
}
ends_with() {
    within 30 test -s /run/written
    [ "$(cat /run/written)" = "$1" ] || fail "the write has ended with exit code $(cat /run/written), not $1"
}
lands() {
    ends_with 0
    dd if=/dev/nbd0 bs=1M count=1 iflag=direct status=none | cmp - /run/data >&2 || fail "the written data are wrong"
}
writes() { write_later && lands; }
again() {
    start pbx-a
    promote pbx-a
    within 30 settled pbx-a
}
has_mib() { [ "$(cat /sys/block/nbd0/size)" = $(($1 << 11)) ]; }
# reports CODE: whether the status of pbx-a has a finding with that code
reports() { ctl pbx-a status --json | grep -q "\"code\": *\"$1\""; }
is_ok() { ctl pbx-a status --json | grep -q '"health": *"ok"'; }
# follow_advice: runs the first command of pbx-a's findings
follow_advice() {
    local command
    command=$(ctl pbx-a status --json | grep -om 1 '"command": *"[^"]*' | head -n 1 | cut -d '"' -f 4)
    PATH=$share:$PATH within 30 sh -c "$command" >&2
}

signals() {
    all_sent() { [ "$(awk '{ print $2 }' /sys/block/nbd0/inflight)" = 8 ]; }
    attach --local
    [ "$(cat /sys/block/nbd0/queue/io_timeout)" = 500 ] || fail "the device has no short timer"
    kill -STOP "${pid[pbx-a]}"
    write_later
    # No request waits for room in the socket, where a signal could interrupt it.
    within 10 all_sent
    kill -USR1 "$(cat /run/writer)"
    end KILL pbx-a
    again
    lands
    detach
    say "a write that gets a signal survives a frozen and killed server"
}

# lose_server_in_resize MIB: kills the server while the kernel is changing the device's size with a
# request in flight
lose_server_in_resize() {
    local held
    held=$(holder nbd0)
    kill -STOP "$held"
    ctl pbx-a resize --timeout 120 raw "$1MiB" > /dev/null &
    resizing=$!
    within 30 eval "ctl pbx-a status --json | grep -q '\"size\": *$(($1 << 20))'"
    # Writes wait in the server, and connections are still accepted.
    does 0 pbx-a suspend-io --timeout 600
    write_later
    within 10 grep -q '[1-9]' /sys/block/nbd0/inflight
    kill -CONT "$held"
    within 30 eval "has_mib $1 || grep -q '\"resizing\":true' $record/report"
    end KILL pbx-a
}

resize() {
    attach --local
    end TERM pbx-a
    write_later
    start pbx-a
    promote pbx-a
    does 0 pbx-a resize --timeout 120 raw 40MiB
    has_mib 40 || fail "the device has not grown"
    lands
    say "resize directly after promote grows a waiting device"

    lose_server_in_resize 48
    again
    lands
    within 30 has_mib 48
    must wait $resizing
    say "the device survives the loss of its server while its size changes"

    lose_server_in_resize 56
    does 0 pbx-a detach --force --timeout 60 /dev/nbd0
    ends_with 1
    wait $resizing
    again
    detach
    say "detach --force ends a size change that has no server"

    attach --read-only
    does 0 pbx-a resize --timeout 120 raw 64MiB
    has_mib 64 || fail "the read-only device has not grown"
    detach
}

open_device() {
    local loop
    attach
    exec 5<> /dev/nbd0
    does 1 pbx-a detach --timeout 0 /dev/nbd0
    expect_text "is in use by"
    exec 5>&-
    writes
    # No process has the device open, and nothing has claimed it.
    [ -e /dev/loop-control ] || must insmod "/usr/lib/uml/modules/$(uname -r)/kernel/drivers/block/loop.ko"
    loop=$(losetup --find --show /dev/nbd0) || fail "no loop device"
    does 1 pbx-a detach --timeout 0 /dev/nbd0
    expect_text "loop device"
    must losetup -d "$loop"
    writes
    detach
    say "a plain detach leaves an open device alone"
}

waiting() {
    attach --local
    kill -KILL "$(holder nbd0)"
    within 10 reports no-holder
    end KILL pbx-a
    write_later
    again
    within 10 reports mount-waits
    follow_advice
    lands
    within 10 is_ok

    does 0 pbx-a demote --force
    promote pbx-b
    write_later
    within 10 reports mount-waits
    does 1 pbx-a check
    expect_text "reconnects only to this host"
    does 0 pbx-b demote
    promote pbx-a
    lands
    within 10 is_ok
    detach
    say "status reports a device without a holder, and one that cannot reach the Primary"
}

# refuses_restart NODE EDIT WORDS: after that sed edit of the config, restart must be refused with
# these words
refuses_restart() {
    cp $config /run/good.toml
    sed -i "$2" $config
    ! ctl "$1" restart 2> /run/said.log || fail "restart has accepted the edit $2"
    expect_text "nothing was restarted"
    expect_text "$3"
    cp /run/good.toml $config
}

edits() {
    attach
    refuses_restart pbx-a '/^name = "raw"/a read_only = true' "read-only"
    mkdir /run/other
    sed 's|"/run/|"/run/other/|' $config > /run/other/pbx.toml
    must $share/replctl --config /run/other/pbx.toml --node pbx-a certs new > /dev/null
    # shellcheck disable=SC2016
    refuses_restart pbx-a '$a [tls]\nsecret = "/run/other/pbx.secret"' "another secret"
    does 0 pbx-a demote --force
    promote pbx-b
    within 30 uses nbd0 pbx-b
    within 30 settled pbx-b
    refuses_restart pbx-b 's/:10810/:10899/' "nbd_listen of pbx-b"
    refuses_restart pbx-a 's/:10810/:10899/' "/dev/nbd0 could not reconnect to pbx-b"
    restart pbx-a
    writes
    detach
    does 0 pbx-b demote
    promote pbx-a
    say "restart refuses an edit with which a device could not reconnect"
}

# stopped COMMANDS: runs the commands while all nodes are stopped
stopped() {
    local n
    for n in "${names[@]}"; do end TERM "$n"; done
    must eval "$1"
    for n in "${names[@]}"; do start "$n"; done
    promote pbx-a
    within 30 settled pbx-a
}

restored() {
    attach
    stopped "mkdir $disk/snapshot && cp -a --sparse=always $disk/pbx-? $disk/snapshot/"
    writes
    # The next holder has only the device's record.
    kill -KILL "$(holder nbd0)"
    stopped "rm -r $disk/pbx-? && mv $disk/snapshot/* $disk/"
    does 0 pbx-a attach --timeout 120 other /dev/nbd1
    must dd if=/dev/zero of=/dev/nbd1 bs=4k count=64 oflag=direct status=none
    does 0 pbx-a detach /dev/nbd1
    write_later
    does 1 pbx-a attach --timeout 120 raw /dev/nbd0
    expect_text "restore from a snapshot"
    ends_with 1
    detach
    say "the device fails on a restored cluster, which has written past its known record"
}

# An error stops each file system, on each kind of device. The operator's own "ro" is no fault.
broken() {
    local client kind
    has_line() { grep -qx "$client" /mnt/fs/file && echo more | dd of=/mnt/fs/more conv=fsync status=none; }
    is_listed() { ctl pbx-a status --json | grep -q '"mount_point": *"/mnt/fs"'; }
    for client in attach plain; do
        case $client in
            attach) does 0 pbx-a attach --timeout 120 files /dev/nbd0 ;;
            plain) must nbd-client -unix /run/pbx-a/nbd.sock -N files -b 4096 /dev/nbd0 >&2 ;;
        esac
        for kind in ext4 ext4-aborted xfs; do
            case $kind in
                ext4) must mkfs.ext4 -qF -e remount-ro -E nodiscard /dev/nbd0 32M ;;
                ext4-aborted) must mkfs.ext4 -qF -E nodiscard /dev/nbd0 32M ;;
                xfs) must mkfs.xfs -qfK /dev/nbd0 ;;
            esac
            must mount -t "${kind%-*}" /dev/nbd0 /mnt/fs
            echo $client | must dd of=/mnt/fs/file conv=fsync status=none
            must mount -o remount,ro /mnt/fs
            within 30 is_listed
            # The screen has the node repeat its checks.
            ! ctl pbx-a status --all | grep -F '[broken-mount]' >&2 || fail "$kind, $client: a read-only mount is a fault"
            must mount -o remount,rw /mnt/fs
            case $kind in
                ext4) echo test > /sys/fs/ext4/nbd0/trigger_fs_error ;;
                ext4-aborted) mount -o remount,abort /mnt/fs ;;
                xfs) must xfs_io -x -c shutdown /mnt/fs ;;
            esac
            ! has_line || fail "$kind, $client: the file system still takes writes"
            within 10 reports broken-mount
            follow_advice
            must has_line
            within 10 is_ok
            must umount /mnt/fs
        done
        detach
    done
    say "status names a file system that an error has stopped, and its steps restore the mount"
}

cluster raw=32MiB other=4MiB files=320MiB
say "Linux $(uname -r)"
read -ra parts < $share/parts
[ ${#parts[@]} != 0 ] || parts=(signals resize open_device waiting edits restored broken)
for part in "${parts[@]}"; do "$part"; done
touch $share/passed
off
