# shellcheck shell=bash disable=SC2154,SC2034
# A call outlives the events of events.sh that every host has, and that take only a moment.
need nft
start_held_call
for name in logrotate reload journald reexec firewall; do
    mark=$(call_mark)
    eval "${action[$name]}"
    settle_site
    has_no_end "${title[$name]}"
done
takes_calls after-upkeep
