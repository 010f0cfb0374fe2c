#!/bin/bash
# Tests the holder as replicator-attach@.service, together with repld@.service and the guides'
# ExecStopPost= line. Runs under systemd in a User-mode Linux guest.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need nbd-client mkfs.ext4 modprobe ip nsenter awk
need_systemd
need_guest
scratch

share_hosts "$here/kernel/mount-unit-guest.sh"
boot_hosts mount-unit
until_halted 900
