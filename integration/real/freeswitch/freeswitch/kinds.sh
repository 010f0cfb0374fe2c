# shellcheck shell=bash disable=SC2154,SC2034
# Each kind of call, through a power cut. docs/reference/calls.md lists the unrecovered kinds.
on "$active" "cat /etc/freeswitch/tls/agent.pem" > "$T/phone.pem"
register tcp 1010 1011
register "tls $T/phone.pem" 1012 1013
register tls 1014 1015
connect 1000 1002 1008 1010 1012 1014
prefix=44 connect 1004
press "dial 3000" 1006 1007
press "dial 4500" 1016
talk 1006
press hold 1002
await_phones holding 1002
recordings=/var/lib/freeswitch/recordings
wait_for 10 "the recordings grow" on "$active" "find $recordings/echo.wav -size +150k | grep -q ."
run "$active" "sync -f $recordings"

lost=$active active=$standby
power_off "$lost"
press forget 1000 1009
are_recovered 1004 1006 1010 1012
await_phones "talking 1016 [0-9.]+ 1" 1016
run "$active" "find $recordings/{echo,1005}.wav -size +100k | wc -l | grep -x 2"
await_phones "holding [0-9]+ [0-9.]+ 1" 1002
press resume 1002
talk 1002
# The other side of these calls has hung up during the outage.
await_phones idle 1001 1008
await_phones "talking 0" 1014 1015
press hang_up 1002 1004 1011 1012
await_phones idle 1003 1005 1010 1013
# The call has one record, whose billed seconds include the time before the cut.
wait_for 5 "the record is written" on "$active" "awk -F '\",\"' '\$2 == 1004 { print (\$9 > \$8 + 5) }' /var/log/freeswitch/cdr-csv/Master.csv | tail -n 1 | grep -qx 1"
power_on "$lost"
