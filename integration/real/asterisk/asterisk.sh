#!/bin/bash
# Follows docs/guides/asterisk.md on two hosts and a witness, with real systemd, Asterisk and
# MariaDB. Bob's phone registers once, before the cluster exists. After each fault it must be
# reachable, all call records and voicemail must be there, and the virtual address must never have
# been on two hosts.
#
#   asterisk.sh                   every fault of faults.sh
#   asterisk.sh power power ...   only these faults; each power cut prints the parts of its outage
#   asterisk.sh --aged ...        ages the cluster first, on disks with a cloud's limits
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/asterisk/calls.sh"
. "$here/asterisk/guide.sh"
. "$here/asterisk/checks.sh"
. "$here/asterisk/faults.sh"
. "$here/past.sh"

aged=
[ "${1:-}" != --aged ] || { aged=1; shift; }
[ $# != 0 ] || set -- "${faults[@]}"
check_names "${faults[*]}" "$@"
need_root
need sipp dh journalctl ss /usr/bin/python3
scratch

fetch_debian
build_packages
make_machines "$debian" pbx-a pbx-b pbx-w
at_end keep_logs
[ -z "$aged" ] || for n in pbx-a pbx-b; do give_cloud_disk $n; done
before_the_guide
install_packages
set_it_up
try_it
[ -z "$aged" ] || { settle; age_cluster "$active" /srv/pbx; }
for fault in "$@"; do survive "$fault"; done
all_came_from_the_address
settle
go_back
