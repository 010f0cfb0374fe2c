#!/bin/bash
# Tests the kernel's NBD client in a User-mode Linux guest on a tap device. Covers plain nbd-client
# commands, a failover between two mounts, and a failover under a mounted file system. A second
# guest then tests "replctl attach" with that client.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client nbdcopy mkfs.ext4 ip sha256sum
[ -e /dev/net/tun ] || skip "no /dev/net/tun"
need_guest
if [ -z "${IN_NAMESPACE:-}" ]; then
    unshare -n true 2> /dev/null || skip "no network namespaces"
    exec env IN_NAMESPACE=1 unshare -n "$0" "$@"
fi
scratch

ip link set lo up
ip tuntap add repl0 mode tap || skip "no tap devices"
ip addr add 10.77.0.254/24 dev repl0
ip link set repl0 up

NBD_LISTEN=10.77.0.254:10809 cluster 64MiB db=128MiB
promote pbx-a
# The guest's first mount is encrypted, the others are not.
ctl pbx-a certs new > "$T/certs" 2>&1 && ctl pbx-a adjust >> "$T/certs" 2>&1 || die "no secret: $(cat "$T/certs")"
mkdir -p "$T/share"
ctl pbx-a certs client guest --dir "$T/share/tls" > "$T/certs" 2>&1 || die "no certificate for a client: $(cat "$T/certs")"
boot kernel 256M "$here/kernel/kernel-guest.sh" "vec0:transport=tap,ifname=repl0,depth=128,gro=1" SERVER=10.77.0.254

phase written
say "mkfs.ext4, mount, write and umount with the kernel's client on pbx-a, encrypted"
kill9 pbx-a
promote pbx-b
touch "$share/go-1"
phase mounted
say "mounted again on pbx-b: same checksum"
start pbx-a
wait_for 60 "pbx-a has caught up" caught_up pbx-a pbx-b
kill9 pbx-b
promote pbx-c
touch "$share/go-2"
phase verified
say "what was synced before the Primary died under the mount is there on pbx-c, ext4 is clean"
start pbx-b
wait_for 60 "pbx-b has caught up" caught_up pbx-b pbx-c
stop_cleanly pbx-c
e2fsck -fn "$T/pbx-a/data/db.img" > "$T/fsck" 2>&1 || die "the store is no clean ext4: $(cat "$T/fsck")"
say "stores are equal, and each is the file system"

guest_ended() { ! guest_runs; }
wait_for 60 "the first guest has ended" guest_ended
rm -r "$T/share"
share_nodes
mkdir "$T/share/newer"
# NBD_CLIENT=PATH tests a real nbd-client instead of the imitation of 3.27.1.
cp "${NBD_CLIENT:-$here/kernel/newer-nbd-client}" "$T/share/newer/nbd-client"
sed -n '/^## Restore a whole volume$/,/^## /s/^pbx-a# //p' "$here/../../docs/guides/images.md" > "$T/share/restore"
[ -s "$T/share/restore" ] || die "docs/guides/images.md has no commands to restore a backup"
boot attach 640M "$here/kernel/kernel-attach-guest.sh" "ubda=$T/disk"
until_halted 1200
