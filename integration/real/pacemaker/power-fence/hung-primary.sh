# shellcheck shell=bash disable=SC2154
# While Pacemaker shows the service on a host whose repld hangs, that host may not stop. The service
# then moves by itself.
run "$active" "systemctl kill -s STOP --kill-whom=main repld@pbx"
expect "$active" 10 "replctl can-stop" "still shows the service there\|no other node can take over"
wait_for 90 "$standby takes over" serves "$standby"
on "$active" "systemctl kill -s CONT --kill-whom=main repld@pbx" > /dev/null 2>&1 || :
run "$standby" "crm_resource --cleanup"
