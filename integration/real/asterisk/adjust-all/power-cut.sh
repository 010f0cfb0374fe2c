# shellcheck shell=bash disable=SC2154,SC2034
# The command's host loses power during the copy. The stopped standby takes over by itself, and the
# next run still copies the files of the first host.
add_directory /opt/cut
run "$active" "sync"
start_until "] copy the" "adjust --all --yes" 'kill -STOP -- -$!'
run "$standby" "! systemctl is-active replicator-failover@pbx"
# The end of the ssh connection must not reach the standby.
run "$active" "ip route add blackhole 10.0.0.$([ "$standby" = pbx-a ] && echo 1 || echo 2)"
power_off "$active"
wait_for 60 "the standby takes over" runs_service "$standby"
power_on "$active"
recovers
has_verdict "$active" "finish the change +replctl adjust --all"
run "$active" "replctl adjust --all --yes > plan && grep 'moves from $standby' plan"
have_the_config pbx-a pbx-b
find_roles
run "$active" "grep hello /srv/pbx/opt/cut/one"
