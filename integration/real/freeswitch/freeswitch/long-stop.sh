# shellcheck shell=bash disable=SC2154,SC2034
# No call returns after a failover that had to wait for more than a minute.
connect 1000
await_stored_legs 2
lost=$active
cut_cable pbx-w internet
power_off "$lost"
press forget 1000 1001
sleep 65
mend_cable pbx-w internet
await_status "$standby" "0 calls on $standby"
power_on "$lost"
has_no_old_call "a long stop"
