# shellcheck shell=bash disable=SC2154,SC2034
# A drill fails on a host that drops SIP. That host is the last choice until a start shows the repair.
# After a failover, it hands the service back once the call has ended.
home=$active failed=$standby
block_packets "$failed" input "tcp dport 5061"
fails "$home" "without service" "replctl drill 2>&1 < /dev/null | tr -s '\n ' ' '; false"
drill_says 1 "reaches TCP port $address:5061" "the drill failed on $failed:"
run "$failed" "systemctl restart replicator-failover@pbx"
has_verdict "$home" "^pbx is degraded.*last ran on $failed, it lacked.*5061.*last-choice"
wait_for 10 "can-stop only warns" on "$home" "replctl can-stop > warning 2>&1 && grep -q 5061 warning"

run "$home" "systemctl stop replicator-failover@pbx"
has_verdict "$failed" "$failed serves"
dial_held_call
wait_for 30 "the call has audio" has_audio_since 0
mark=$(call_mark)
run "$home" "systemctl start replicator-failover@pbx"
has_verdict "$home" "no other host reaches TCP port $address:5061"
sleep 15
has_no_end "the hand-over"
find_active
[ "$active" = "$failed" ] || die "the service has moved during a call"
stop_phone
has_verdict "$home" "^pbx is degraded: $home serves.*last-choice"
has_outage() { journal "$home" | grep "outage of .*: $failed lacked a port of the phones" > /dev/null; }
wait_for 20 "the outage names its cause" has_outage
# This moves nothing, and returns when the service counts as running.
run "$home" "replctl move $home"

find_active
unblock "$failed"
drill_says 0 "Warning: when the service last ran on $failed" "The drill has passed"
