# shellcheck shell=bash disable=SC2154,SC2034
# The verdict notices a server that has stopped to store its calls, and its advice mends that.
run "$active" "sed -i /track-calls/d /etc/freeswitch/sip_profiles/internal.xml"
fs reloadxml > /dev/null
connect 1000
await_status "$standby" "degraded.*the SIP profile internal lacks track-calls.*systemctl restart freeswitch"
run "$active" "systemctl restart freeswitch"
settle
# The settings are right, but the server cannot write.
run "$active" "chmod a-w /var/lib/freeswitch/db/calls.db"
connect 1000
await_status "$standby" "degraded.*calls would not be recovered"
run "$active" "systemctl restart freeswitch"
