#!/bin/bash
# Tests devices of plain nbd-client: the lines of clients.md, that status names a
# dead device of its own node and no other, and that its commands restore the mount. Runs under
# systemd in a User-mode Linux guest, with the installed nbd-client and that of Debian unstable.
#
# NBD_CLIENT=PATH tests a third nbd-client too.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client nbdkit mkfs.ext4 sfdisk modprobe ip nsenter awk patchelf
need_systemd
need_guest
scratch

share_hosts "$here/kernel/plain-client-guest.sh"
blocks guide "Attach with plain nbd-client" clients

# The newer client runs on its own C library and libnl, and on this machine's GnuTLS.
fetch_kernel unstable nbd-client nbd-client libc6 libnl-3-200 libnl-genl-3-200
mkdir "$share"/{clients,libraries}
cp "$kernel_root"/usr/lib/x86_64-linux-gnu/{ld-linux*,libc.so.*,libnl*.200} "$share/libraries/"
patchelf --set-interpreter /mnt/share/libraries/ld-linux-x86-64.so.2 --set-rpath /mnt/share/libraries \
    --output "$share/clients/unstable" "$kernel_root/usr/sbin/nbd-client" || die "patchelf"
cp "$(command -v nbd-client)" "$share/clients/installed"
[ -z "${NBD_CLIENT:-}" ] || cp "$NBD_CLIENT" "$share/clients/given"

boot_hosts plain-client
until_halted 1500
