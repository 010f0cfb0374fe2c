# shellcheck shell=bash disable=SC2034
# Boots a small guest, which has no systemd. Source this file first in its PID 1. The root is the host's
# /, read-only, so /run, /mnt, /tmp and /dev/shm are in memory.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C
mount -t proc proc /proc 2> /dev/null
mount -t sysfs sys /sys 2> /dev/null
mount -t devtmpfs dev /dev 2> /dev/null
mkdir -p /dev/shm
for dir in /run /mnt /tmp /dev/shm; do mount -t tmpfs tmpfs $dir; done
share=/mnt/share
mkdir $share /mnt/fs
mount -t hostfs -o "$SHARE" none $share
touch $share/up
# shellcheck source=guest-words.sh
. "$share/guest-words.sh"
must ip link set lo up

load_nbd() { must insmod "/usr/lib/uml/modules/$(uname -r)/kernel/drivers/block/nbd.ko" nbds_max=4; }
