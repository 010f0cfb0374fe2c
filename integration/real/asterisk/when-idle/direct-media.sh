# shellcheck shell=bash disable=SC2154,SC2034
# A hung count stops a waiting move, but no plain one, which ends a call with direct_media. The audio
# of such a call survives a power cut.
run "$active" "sed -i 's/^direct_media.*/direct_media = yes/' /etc/asterisk/pjsip.conf &&
    echo 'exten => 103,1,Dial(PJSIP/bob/sip:bob@192.0.2.1:5072)' >> /etc/asterisk/extensions.conf && sync && asterisk -rx 'core reload'"
is_direct() { awk '$1 != "audio" { last = $1 } END { exit last != "direct" }' "$T/call.log"; }
run "$active" "touch /hang"
fails "$active" "nothing was stopped" "replctl move $standby --when-idle --timeout 1"
start_phone call.log direct $address
wait_for 20 "the audio is direct" is_direct
run "$active" "replctl move $standby"
# A stopping Asterisk first takes the audio back, and may exit before it has sent the BYE.
wait_for 10 "the move ends the call" grep -q '^ended' "$T/call.log"

wait_for 20 "the audio is direct again" is_direct
settle_site
mark=$(call_mark)
power_off "$active"
wait_for 30 "$standby takes over" on "$standby" "(replctl status --json || :) | grep '\"phase\": *\"running'" > /dev/null
wait_for 10 "the call has audio" has_audio_since "$(call_mark)"
has_no_end "the power cut"
say "the longest gap in the power cut was $(call_since "$mark" | cut -d ' ' -f 2) s"

power_on "$active"
settle
run "$active" "rm /hang && sed -i 's/^direct_media.*/direct_media = no/' /etc/asterisk/pjsip.conf && asterisk -rx 'core reload'"
