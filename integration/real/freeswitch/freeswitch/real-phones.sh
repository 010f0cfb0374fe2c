# shellcheck shell=bash disable=SC2154,SC2034
# The calls that baresip and Asterisk have made and answered survive a power cut and a move, also with SRTP.
need baresip
. "$here/freeswitch/other-stacks.sh"
for n in 1012 1013; do start_baresip $n; done
for n in 1014 1015; do start_baresip $n mediaenc=srtp-mand; done
start_trunk
tell_baresip 1012 "/dial 1000"
press "dial 1013" 1001
tell_baresip 1014 "/dial 1002"
press "dial secure-1015" 1003
dial_from_trunk 1004
press "dial relayed-port-5070" 1005
hear_themselves {1000..1005}
for fault in lose_power move_service; do
    await_status "$standby" "only 4 of 6 can be expected to return"
    press mark {1000..1005}
    $fault
    await_phones 'talking [0-9]+ [0-9.]+ [1-9]' {1000..1005}
    hear_themselves {1000..1005}
    reports_returned "6 of 6"
    mend_site
done
! grep -a NULL_AUTH "$T"/baresip-*.log || die "the server has offered a weaker suite"
for n in {1012..1015}; do tell_baresip "$n" /hangup; done
await_phones idle {1000..1003}
