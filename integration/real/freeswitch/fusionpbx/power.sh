# shellcheck shell=bash disable=SC2154,SC2034
# Ten calls survive each of several power cuts. Prints each round's longest silence.
register udp {1000..1019}
for ((round = 1; round <= ${CUTS:-3}; round++)); do
    connect {1000..1018..2}
    await_stored_legs 20
    press mark {1000..1019}
    lose_power
    are_recovered {1000..1018..2}
    say "power cut $round: 10 calls are recovered; longest silence $(longest_silence) s"
    press hang_up {1000..1008..2} {1011..1019..2}
    await_phones idle {1000..1019}
    mend_site
done
