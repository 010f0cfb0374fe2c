# shellcheck shell=bash disable=SC2154,SC2034
# The same ten calls survive several moves, and then a crash of the server.
connect {1000..1018..2}
for ((round = 1; round <= ${CUTS:-3}; round++)); do
    await_status "$standby" "10 calls on $active; calls are stored for recovery, and 10 of 10 would return"
    press mark {1000..1019}
    swap_roles
    run "$active" "replctl move $active 2>&1 | grep 'interrupts 10 calls'"
    are_recovered {1000..1018..2}
    say "move $round: 10 calls are recovered; longest silence $(longest_silence) s"
    reports_returned "10 of 10"
    run "$standby" "! systemctl is-failed freeswitch"
    find_roles
done
press mark {1000..1019}
earlier_counts=$(returned_counts | wc -l)
run "$active" "pkill -KILL -x freeswitch"
are_recovered {1000..1018..2}
reports_returned "10 of 10"
say "crash: longest silence $(longest_silence) s"
press hang_up {1000..1008..2} {1011..1019..2}
await_phones idle {1000..1019}
# The registrations have moved too.
connect 1000
