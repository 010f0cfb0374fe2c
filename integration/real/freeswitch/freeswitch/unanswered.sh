# shellcheck shell=bash disable=SC2154,SC2034
# A ringing call counts once, and a caller whom the server has answered instead of a phone returns.
# The next server has its host's name, and owns the registrations.
press ring 1001 1003
press "dial 461001" 1000
await_phones "talking 1000" 1000
await_stored_legs 1
press "dial 1003" 1002
await_phones ringing 1003
await_status "$standby" "2 calls on $active;.* 1 of 2 "
move_service
reports_returned "1 of 1"
await_phones "talking 1000 [0-9.]+ 1" 1000
[ "$(fs switchname)" = "$active" ] || die "the server on $active has the name $(fs switchname)"
fs "show registrations" | grep -q "^1019,.*,$active," || die "the server does not list its registrations"
connect 1018
