#!/bin/bash
# Runs "Two hosts and a witness" of docs/guides/install.md exactly as printed. The packages are
# installed on three machines with systemd, in a User-mode Linux guest. Then the Primary's host
# shuts down while the other host is away, and must wait for it.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter sha256sum dh apt awk
need_systemd
need_guest
scratch

share_hosts "$here/guides/two-hosts-guest.sh"
share_package witness
blocks two "Two hosts and a witness" install
sed -i 's/203.0.113.5/10.0.0.3/' "$share"/block-two-*
typed() { grep -c '^[^#]' "$share/block-two-$1"; }
commands=$(($(typed 1) + 2 * $(typed 2) + $(typed 3)))
grep -q "^| \*\*total\*\* | \*\*$commands\*\* |" "$here/../../docs/reference/packages.md" || die "it takes $commands commands, and the manual says otherwise"
say "$commands commands"

boot_hosts two-hosts
until_halted 900
