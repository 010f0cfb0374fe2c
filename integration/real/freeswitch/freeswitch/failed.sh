# shellcheck shell=bash disable=SC2154,SC2034
# A call whose recovery fails is hung up on both sides, unless its audio bypasses the server. The event counts it.
register tcp 1004
connect 1000 1002 1004
prefix=bypass- connect 1006 1008 1010 1012
press garble 1014
press "dial 1015" 1014
await_phones talking 1014 1015
press filter 1003
press "refuse 488" 1003 1004 1006 1009
await_status "$standby" "only 7 of 8 can be expected to return"
lose_power
press forget 1010
are_recovered 1000 1012
await_phones idle {1002..1005} 1011 1014 1015
reports_returned "2 of 8"
mend_site
talk 1006 1008
press hang_up 1013
await_phones idle 1012
