# shellcheck shell=bash disable=SC2154,SC2034
# A carrier that answers late after each move is no finding, and neither is its outage on a running host.
since=$EPOCHSECONDS
for ((round = 0; round < ${MOVES:-4}; round++)); do
    touch "$T/outage"
    run "$standby" "replctl move $standby"
    find_active
    # The notice comes after 10 s, which is also the delay of an alert.
    has_verdict "$active" '^pbx is ok.*no test has confirmed .*the trunk "carrier"'
    rm "$T/outage"
    await_trunk
done
touch "$T/outage"
lacks_trunk() { ! has_recorded '"carrier"'; }
wait_for 20 "the trunk leaves the record" lacks_trunk
site_is_ok || die "an outage of the carrier is a finding"
rm "$T/outage"
await_trunk
for n in pbx-a pbx-b; do ! journal $n --since "@$since" | grep 'which worked on' || die "$n has reported a loss"; done
