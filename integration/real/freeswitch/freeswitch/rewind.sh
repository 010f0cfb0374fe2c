# shellcheck shell=bash disable=SC2154,SC2034
# A rewind by a few seconds, to a moment in a call, does not bring that call back.
connect 1000
await_stored_legs 2
run "$active" "replctl mark in-call"
press hang_up 1000
await_phones idle 1001
run "$active" "replctl rewind --to in-call --yes"
has_no_old_call "a rewind"
