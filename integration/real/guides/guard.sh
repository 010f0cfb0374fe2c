#!/bin/bash
# Runs three hosts with systemd and auto-failover, in a User-mode Linux guest. A killed service
# command leaves /dev/nbd0 mounted, and must start again. Then the Primary and a Secondary shut down
# at the same moment, and the guard must hold one of them back.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter
need_systemd
need_guest
scratch

share_hosts "$here/guides/guard-guest.sh"
boot_hosts guard
until_halted 600
