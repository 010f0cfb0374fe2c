# shellcheck shell=bash disable=SC2154
# A refusal names Pacemaker's way first and keeps its exit code, and that way works.
first='^replctl: Pacemaker manages pbx: '
expect "$active" 12 "replctl demote" "$first.*node standby $active"
expect "$active" 1 "replctl detach --timeout 0 $(echo /dev/nbd0 | adapted)" "$first.*resource stop g_pbx"
expect "$standby" 1 "replctl attach --timeout 0 data /dev/own" "$first"
expect "$standby" 1 "replctl move $standby" "$first.*resource move g_pbx $standby"
expect "$standby" 11 "replctl promote --timeout 2" "$first.*resource move g_pbx $standby"
run "$standby" "$(grep -o "$cluster_shell resource move[^,.]*" "$T/said.log")"
moved_to=$standby
settle
[ "$active" = "$moved_to" ] || die "the service has moved back"

expect "$active" 0 "replctl pacemaker --mount data=/srv/pbx --address 192.168.1.100/24 --unit none --fs-type ext5" \
    "only adds to the service" "none is missing" "no address in a network" fsck.ext5
