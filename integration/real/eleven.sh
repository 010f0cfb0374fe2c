#!/bin/bash
# "In eleven commands" of docs/guides/install.md, as they are printed there: the package on three hosts, each with systemd as its first process, in a
# User-mode Linux guest. The host that serves is lost, and another one has what was written.
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/guest.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter sha256sum dh apt awk
need_systemd
need_guest
scratch

share_hosts "$here/eleven-guest.sh"
share_package
blocks eleven "In eleven commands" install
# What is typed: the first block on each host, the second on one. Each program counts.
typed() { sed -E '/^#/d; s/&&|\|\||[;|]/\n/g' "$share/block-eleven-$1" | grep -c '[^ ]'; }
commands=$((${#names[@]} * $(typed 1) + $(typed 2)))
[ "$commands" -le 12 ] || die "it takes $commands commands"
say "$commands commands"

boot_hosts eleven
until_halted 600
