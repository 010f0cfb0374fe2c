#!/bin/bash
# PID 1 of the guest of mount-rules.sh.
. "$(dirname "$0")/../guest-nodes.sh"

put() { dd if=/dev/zero of="/dev/$1" bs=1M count=1 oflag=direct conv=nocreat status=none; }
# attached NODE OPTION...: attaches /dev/nbd0, and keeps it open as a mount does
attached() {
    does 0 "$1" attach --timeout 120 "${@:2}" raw /dev/nbd0
    exec 5< /dev/nbd0
    must put nbd0
}
# Starts a write, which leaves its exit code in /run/written.
write_later() {
    rm -f /run/written
    (
        put nbd0
        echo $? > /run/written
    ) &
}
ends_with() {
    within 30 test -s /run/written
    [ "$(cat /run/written)" = "$1" ] || fail "the write has ended with exit code $(cat /run/written), not $1"
}
# failed WHAT: checks that the write has failed, and that the device stays dead
failed() {
    ends_with 1
    within 10 no_holder nbd0
    ! put nbd0 || fail "the failed device takes writes"
    exec 5<&-
    does 0 pbx-a detach --timeout 60 /dev/nbd0
    say "the device fails: $1"
}
again() {
    start "$1"
    promote "$1"
}

cluster raw=32MiB files=320MiB

attached pbx-a --local
end KILL pbx-a
write_later
within 10 waits nbd0
does 1 pbx-a attach --check raw /dev/nbd0
expect_text "its I/O waits"
does 1 pbx-a attach --timeout 0 raw /dev/nbd1
expect_text "already attached on this host"
promote pbx-b
start pbx-a
within 30 settled pbx-b
[ ! -e /run/written ] || fail "the device has followed the Primary, or has failed"
does 0 pbx-b attach --timeout 120 raw /dev/nbd1
failed "it reconnects only locally, and another host has attached the volume"
does 0 pbx-b detach /dev/nbd1

attached pbx-b
does 0 pbx-b demote --force
promote pbx-a
must put nbd0
does 0 pbx-a attach --timeout 120 --take-over raw /dev/nbd1
within 10 no_holder nbd0
does 1 pbx-b attach --check raw /dev/nbd0
expect_text "disconnected for good"
write_later
failed "another host has taken the volume over"
must put nbd1
does 0 pbx-a detach /dev/nbd1

# meanwhile COMMAND...: restarts the Primary, and runs the command while the holder is stopped. The
# command's client therefore connects before the holder.
meanwhile() {
    kill -STOP "$(holder nbd0)"
    end KILL pbx-a
    write_later
    again pbx-a
    must "$@"
    kill -CONT "$(holder nbd0)"
}
uri='nbd+unix:///raw?socket=/run/pbx-a/nbd.sock'
attached pbx-a
meanwhile nbdcopy "$uri" null:
ends_with 0
head -c 4096 /dev/urandom > /run/backup
meanwhile nbdcopy /run/backup "$uri"
failed "a plain client has written meanwhile; a reader does no harm"

attached pbx-a --local
kill -STOP "${pid[pbx-a]}"
write_later
within 10 grep -q '[1-9]' /sys/block/nbd0/inflight
does 0 pbx-a detach --force --timeout 60 /dev/nbd0
ends_with 1
kill -CONT "${pid[pbx-a]}"
failed "detach --force, while the kernel is blocked on a frozen server"

within 30 settled pbx-a
attached pbx-a
kill -KILL "$(holder nbd0)"
end KILL pbx-a
write_later
does 1 pbx-a attach --check raw /dev/nbd0
expect_text "its holder"
does 0 pbx-a detach --force --timeout 60 /dev/nbd0
failed "detach --force, without a server and without a holder"
again pbx-a

attached pbx-a
must nbd-client -d /dev/nbd0 >&2
write_later
failed "nbd-client -d"

# Replace the program by a rename, as a package does.
cp $share/replctl /run/replctl
must /run/replctl --config $config --node pbx-a attach --timeout 120 raw /dev/nbd0
held=$(holder nbd0) log=/run/replicator-attached/dev-nbd0/log
mv /run/replctl /run/replctl.old
install /bin/false /run/replctl
kill -HUP "$held"
within 10 grep -q "keeps its holder" $log
install $share/replctl /run/replctl
kill -HUP "$held"
within 10 test "/proc/$held/exe" -ef /run/replctl
must put nbd0
end KILL pbx-a
again pbx-a
must put nbd0
[ "$(grep -c "lost its connection" $log)" = 1 ] || fail "the new program has not kept the connection: $(cat $log)"
does 0 pbx-a detach /dev/nbd0
rm /run/replctl*
say "the holder replaces itself in place, unless the new program is broken"

# Later kernels have NBD's netlink interface in every network namespace.
if [[ $(uname -r) = 6.1.* ]]; then
    mkdir /run/bin
    printf '#!/bin/sh\nexec nsenter --net=/proc/1/ns/net /usr/sbin/nbd-client "$@"\n' > /run/bin/nbd-client
    chmod 755 /run/bin/nbd-client
    PATH=/run/bin:$PATH unshare --net $share/replctl --config $config --node pbx-a attach raw /dev/nbd0 2> /run/said.log || fail "attach: $(cat /run/said.log)"
    expect_text "no NBD over netlink"
    no_holder nbd0 || fail "a holder runs without netlink"
    must put nbd0
fi
does 0 pbx-a attach --read-only files /dev/nbd1
no_holder nbd1 || fail "a read-only device has a holder"
does 0 pbx-a detach /dev/nbd0
does 0 pbx-a detach /dev/nbd1
say "without netlink, and read-only, nbd-client attaches the device"

echo 'disconnect_clients_after_ms = 500' >> $config
does 0 pbx-a adjust
attached pbx-a
kill -STOP "${pid[pbx-b]}" "${pid[pbx-c]}"
write_later
ends_with 1
kill -CONT "${pid[pbx-b]}" "${pid[pbx-c]}"
failed "self-fencing"
sed -i '$d' $config
does 0 pbx-a adjust
promote pbx-a

within 30 settled pbx-a

# A file in tmpfs holds all but 208 MiB of the available memory, and dirty pages of the device fill
# the rest. A restart needs 112 MiB of that for the next repld.
does 0 pbx-a attach --timeout 120 files /dev/nbd0
must mkfs.ext4 -q -E nodiscard /dev/nbd0
must mount /dev/nbd0 /mnt/ext4
held=$(holder nbd0)
must fallocate -l "$(($(sed -n 's/^MemAvailable: *\([0-9]*\).*/\1/p' /proc/meminfo) - (208 << 10)))K" /dev/shm/ballast
echo 60 > /proc/sys/vm/dirty_ratio
fill() { yes "the same line" | head -c 256M; }
(until [ -e /run/stop ]; do fill > /mnt/ext4/large || exit; done) &
filling=$!
scans() { sed -n 's/^pgscan_kswapd //p' /proc/vmstat; }
scanned_more() { [ "$(scans)" -gt "$1" ]; }
# pressed WHAT COMMANDS: runs the commands while the kernel reclaims memory
pressed() {
    within 60 scanned_more "$(scans)"
    eval "$2"
    must dd if=/dev/zero of=/mnt/ext4/small bs=4k count=1 conv=fsync status=none
    say "survived while memory was short: $1"
}
pressed "replctl restart" 'restart pbx-a'
pressed "pbx-b promoted" 'does 0 pbx-a demote --force; promote pbx-b'
touch /run/stop
must wait $filling
rm /dev/shm/ballast
[ "$(holder nbd0)" = "$held" ] || fail "the holder has not survived"
must umount /mnt/ext4
must e2fsck -fn /dev/nbd0 >&2
must mount /dev/nbd0 /mnt/ext4
fill | cmp - /mnt/ext4/large >&2 || fail "the file is wrong"
must umount /mnt/ext4
does 0 pbx-a detach /dev/nbd0
say "the file is right, and ext4 is clean"
within 30 settled pbx-b
does 0 pbx-b demote
promote pbx-a

# restart_all: stops and starts all nodes, so that they load the current config
restart_all() {
    for n in "${names[@]}"; do end TERM "$n"; done
    for n in "${names[@]}"; do start "$n"; done
    promote pbx-a
    within 30 settled pbx-a
}
restart_all

attached pbx-a
for n in "${names[@]}"; do end KILL "$n"; done
write_later
start pbx-a
within 30 answers pbx-a
does 0 pbx-a promote --force --timeout 120 <<< pbx
failed "promote --force"
touch $share/passed
off
