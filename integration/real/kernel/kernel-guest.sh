#!/bin/bash
# PID 1 of the first guest of kernel.sh, which is only a client.
. "$(dirname "$0")/../guest-init.sh"

host() { # NAME: waits until the host has created that file
    local i
    for ((i = 0; i < 900; i++)); do
        [ -e "/mnt/share/$1" ] && return
        sleep 0.1
    done
    fail "the host never said $1"
}
same() { [ "$(sha256sum < "/mnt/fs/$1")" = "$(cat "/run/sum-$1")" ] || fail "$1 has changed"; }

must ip addr add 10.77.0.1/24 dev vec0
must ip link set vec0 up
load_nbd

tls=/mnt/share/tls
must nbd-client -C 2 -b 4096 -N db "$SERVER" 10809 /dev/nbd0 -cacertfile $tls/ca-cert.pem -certfile $tls/client-cert.pem -keyfile $tls/client-key.pem
must mkfs.ext4 -q -F /dev/nbd0
must mount /dev/nbd0 /mnt/fs
must dd if=/dev/urandom of=/mnt/fs/first bs=1M count=24 conv=fsync status=none
sha256sum < /mnt/fs/first > /run/sum-first
must umount /mnt/fs
must nbd-client -d /dev/nbd0
touch /mnt/share/written

host go-1
must nbd-client -b 4096 -N db "$SERVER" 10810 /dev/nbd1
echo 3 > /proc/sys/vm/drop_caches
must mount /dev/nbd1 /mnt/fs
same first
must dd if=/dev/urandom of=/mnt/fs/second bs=300K count=20 conv=fsync status=none
sha256sum < /mnt/fs/second > /run/sum-second
must sync -f /mnt/fs
touch /mnt/share/mounted

host go-2
# The stock client does not reconnect to the new Primary. The mount is lost, but synced data must
# survive.
nbd-client -d /dev/nbd1
umount -l /mnt/fs
must nbd-client -C 2 -b 4096 -N db "$SERVER" 10811 /dev/nbd2
must mount /dev/nbd2 /mnt/fs
same first
same second
! nbdcopy - "nbd://$SERVER:10811/db" < /mnt/fs/second || fail "nbdcopy writes under this host's mount"
must fstrim /mnt/fs
must umount /mnt/fs
e2fsck -fn /dev/nbd2 > /run/fsck 2>&1 || fail "e2fsck: $(cat /run/fsck)"
must nbd-client -d /dev/nbd2
touch /mnt/share/verified
off
