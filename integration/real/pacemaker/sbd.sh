#!/bin/bash
# Shows with Debian's sbd, in a guest with a watchdog, why its fence does not count for two hosts. If this
# fails with a later sbd, the list in nbd-server/cluster/quorum/src/fence_agents.rs needs another look.
. "$(dirname "$0")/../lib.sh"
. "$here/guest.sh"
need_root
need sbd corosync corosync-quorumtool
need_guest
scratch

grep -qx PartOf=corosync.service /lib/systemd/system/sbd.service || die "sbd no longer stops with Corosync"
truncate -s 16M "$T/disk"
boot sbd 640M "$here/pacemaker/sbd-guest.sh" "ubdac=$T/disk"
until_halted 600
