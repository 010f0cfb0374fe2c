# shellcheck shell=bash disable=SC2154,SC2034
# The same ten calls survive several moves, and then a crash of the server.
connect {1000..1018..2}
for ((round = 1; round <= ${CUTS:-3}; round++)); do
    shows "$standby" "10 calls on $active; calls are stored for recovery"
    press mark {1000..1019}
    run "$standby" "replctl move $standby 2>&1 | grep 'interrupts 10 calls'"
    are_recovered {1000..1018..2}
    say "move $round: 10 calls are recovered; longest silence $(longest_silence) s"
    run "$active" "! systemctl is-failed freeswitch"
    find_roles
done
press mark {1000..1019}
run "$active" "pkill -KILL -x freeswitch"
are_recovered {1000..1018..2}
say "crash: longest silence $(longest_silence) s"
press hang_up {1000..1008..2} {1011..1019..2}
await_phones idle {1000..1019}
# The registrations have moved too.
connect 1000
