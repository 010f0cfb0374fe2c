# shellcheck shell=bash disable=SC2154,SC2034
# A call survives a second fault at a random moment of its recovery.
connect 1000
for ((round = 1; round <= ${CUTS:-3}; round++)); do
    await_stored_legs 2
    lost=$active
    run "$lost" "pkill -KILL -x freeswitch && sleep $((RANDOM % 4)).$((RANDOM % 10))"
    power_off "$lost"
    press mark 1000 1001
    are_recovered 1000
    power_on "$lost"
    find_roles
    run "$active" "! test -e /var/lib/freeswitch/db/calls.db.damaged"
done
