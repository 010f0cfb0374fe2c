# shellcheck shell=bash disable=SC2154,SC2034
# The containers are silenced and killed with the service.
is_silenced_and_continues "$active"
adds_row "$active"
is_killed_after_cut "$active" "$standby"
wait_for 60 "all containers of the old host end" runs_only_other "$active"
adds_row "$standby"
