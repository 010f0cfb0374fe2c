# shellcheck shell=bash disable=SC2154
# The active host loses both networks. It is fenced, and resets itself when it learns that.
for network in replication phones; do cut_cable "$active" $network; done
wait_for 40 "another host takes over" has_left "$active"
lost=$active
active=$(last_host)
returns() {
    # The host may reset between the two cables.
    for network in replication phones; do (mend_cable "$lost" $network) 2> /dev/null; done
    wait_for 20 "$lost resets itself" is_empty "$lost"
    power_off "$lost"
    power_on "$lost"
}
undisturbed returns
