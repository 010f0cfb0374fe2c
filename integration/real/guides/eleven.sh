#!/bin/bash
# Runs "Three hosts, with the package" of docs/guides/install.md exactly as printed. The package is installed
# on three hosts with systemd, in a User-mode Linux guest. Then the serving host is killed, and
# another host must have the written data. Before that, two hosts follow "A disk" of the README.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter sha256sum dh apt awk
need_systemd
need_guest
scratch

share_hosts "$here/guides/eleven-guest.sh"
share_package
blocks eleven "Three hosts, with the package" install
blocks readme "A disk" ../../README
grep -qxFf "$share/block-readme-1" "$share/block-eleven-1" || die "the README has another init command than the guide"
# Count the commands: block 1 is typed on each host, and block 2 on one. Each program in a pipeline
# or list counts.
typed() { sed -E '/^#/d; s/&&|\|\||[;|]/\n/g' "$share/block-eleven-$1" | grep -c '[^ ]'; }
commands=$((${#names[@]} * $(typed 1) + $(typed 2)))
[ "$commands" -le 12 ] || die "it takes $commands commands"
say "$commands commands"

boot_hosts eleven
until_halted 600
