# shellcheck shell=bash disable=SC2154,SC2034
# Ten calls that are a second old survive a power cut, and a hang-up from either side reaches the other.
for ((round = 1; round <= ${CUTS:-3}; round++)); do
    connect {1000..1018..2}
    press mark {1000..1019}
    sleep 0.8
    lost=$active
    power_off "$lost"
    are_recovered {1000..1018..2}
    say "power cut $round: 10 calls are recovered; longest silence $(longest_silence) s"
    press hang_up {1000..1008..2} {1011..1019..2}
    await_phones idle {1000..1019}
    power_on "$lost"
    settle
done
