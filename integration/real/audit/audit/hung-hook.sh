# shellcheck shell=bash disable=SC2154,SC2034
# A hook of FreePBX hangs in each start. The phones count as up, and a dead Asterisk is replaced.
run "$standby" "touch /etc/hang && replctl move $standby"
is_impaired() { says "$standby" "pbx is degraded*freepbx.service has not finished its start"; }
wait_for 60 "the verdict names the start" is_impaired
pid=$(asterisk_pid "$standby")
run "$standby" "kill -9 $pid"
wait_for 90 "a new Asterisk answers" answers_sip $address
wait_for 60 "the verdict names the second start" is_impaired
pid=$(asterisk_pid "$standby")
run "$standby" "rm /etc/hang"
serves "$standby"
[ "$(asterisk_pid "$standby")" = "$pid" ] || die "the end of the start has restarted Asterisk"
