# shellcheck shell=bash disable=SC2154
# Without an answer from Pacemaker, nothing is ok. Without the reporter, nothing fails.
for n in "${others[@]}"; do run "$active" "crm_resource --ban -r g_pbx -N $n"; done
expect "$active" 10 "replctl can-stop --wait 600" "g_pbx is banned from $standby" "crm_resource --clear"
run "$standby" "replctl restart"

# A reporter that gets no processor time is no reason to judge only the disk.
each "systemctl kill --signal STOP replicator-pacemaker@pbx"
expect "$active" 10 "replctl can-stop" "g_pbx is banned from $standby"
each "systemctl kill --signal CONT replicator-pacemaker@pbx"

printf '#!/bin/sh\nexec sleep 60\n' > "$T/cibadmin"
for n in "${hosts[@]}"; do put "$n" /usr/local/sbin "$T/cibadmin"; done
expect "$active" 10 "replctl can-stop" "does not answer in time"
expect "$active" 0 "replctl status --all" "^pbx is degraded: $active serves the disk" pacemaker-unknown
each "rm /usr/local/sbin/cibadmin && systemctl stop replicator-pacemaker@pbx"

expect "$active" 10 "replctl can-stop" "is banned"
follow_status "$active"
run "$active" "crm_standby -v on"
wait_for 40 "the service moves" has_left "$active"
each "crm_standby -D; systemctl start replicator-pacemaker@pbx"

# A stopped Pacemaker is no standby, and the advice is to start it.
settle
for n in "${others[@]}"; do run "$n" "systemctl stop --no-block pacemaker"; done
for n in "${others[@]}"; do run "$n" "systemctl stop pacemaker"; done
wait_for 20 "both hosts are named" gives "$active" 10 "replctl can-stop" "${others[@]/%/ is offline in Pacemaker}"
! grep standby "$T/said.log" || die "a stopped Pacemaker counts as a standby"
run "$active" "systemctl stop pacemaker"
expect "$active" 0 "replctl status --all" "Pacemaker does not run" "systemctl \(start\|enable .*\) pacemaker"
# The wait is longer than the test may take.
each "replctl can-stop --wait 86400"
each "systemctl start pacemaker"
