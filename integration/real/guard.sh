#!/bin/bash
# Three hosts with systemd and auto-failover, in a User-mode Linux guest. A killed command leaves a mounted /dev/nbd0, and
# has to start again. Then the Primary and a Secondary shut down at the same moment, and only one of them may go.
. "$(dirname "$0")/lib.sh"
. "$(dirname "$0")/guest.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter
need_systemd
need_guest
scratch

share_hosts "$here/guard-guest.sh"
boot_hosts guard
until_halted 600
