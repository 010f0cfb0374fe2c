#!/bin/bash
# Runs a declared service on the kernel's NBD client, in a User-mode Linux guest with systemd. Unlike
# nbdfuse, that device outlives a killed auto-failover and a restart of repld.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter
need_systemd
need_guest
scratch

share_hosts "$here/service/service-kernel-guest.sh"
boot_hosts service
until_halted 600
