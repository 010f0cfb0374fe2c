# shellcheck shell=bash disable=SC2154,SC2034
# The service has started with a probe that cannot pass. "adjust" corrects it, and ends no call.
config=/etc/replicator/pbx.toml
run "$active" "replctl service stop && cp -p $config right.toml"
run "$active" "sed -i -E 's/^(probe *= *\"sip:[0-9.]*).*/\1:5006\"/' $config && replctl adjust"
run "$active" "timeout 3 replctl service start || :"
reports "$active" "5006 fails"
wait_for 30 "Asterisk has started" on "$active" "asterisk -rx 'core waitfullybooted' > /dev/null"
dial_held_call
wait_for 30 "the call has audio" has_audio_since 0
mark=$(call_mark)
run "$active" "cp -p right.toml $config && replctl adjust | grep 'changed: the settings of auto-failover'"
settle_site
has_no_end "the corrected probe"
