# shellcheck shell=bash disable=SC2154,SC2034
# A setting that would break the next recovery is reported at once, and a move then hangs up.
file=/etc/freeswitch/autoload_configs/switch.conf.xml
connect 1000
run "$active" "sed -i '/<settings>/a <param name=\"core-db-name\" value=\"other\"/>' $file"
await_status "$standby" "degraded.*remove core-db-name"
run "$standby" "grep 'the move ends 1 call' <(replctl move $standby 2>&1)"
await_phones idle 1000 1001
run "$standby" "sed -i '/value=\"other\"/d' $file"
await_status "$standby" "degraded.*systemctl restart freeswitch"
run "$standby" "systemctl restart freeswitch"
