# shellcheck shell=bash disable=SC2154,SC2034
# A revert waits for the call too.
spoils_site
start_held_call
mark=$(call_mark)
run "$standby" "replctl protect --undo --yes"
on "$active" "replctl protect --undo --yes" > "$T/undo.log" 2>&1 &
wait_for 30 "protect waits" grep -q 'waiting .* 1 call' "$T/undo.log"
wait_for 10 "the call has audio" has_audio_since "$(call_mark)"
has_no_end protect
stop_phone
wait $! || die "protect has failed after the call"
