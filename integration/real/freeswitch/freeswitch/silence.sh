# shellcheck shell=bash disable=SC2154,SC2034
# A server that was silenced keeps its call. FreeSWITCH looks for a change of its address once a minute.
connect 1000
switch_off 70
talk 1000
find_roles
press hang_up 1000
await_phones idle 1001
