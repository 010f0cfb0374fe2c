# shellcheck shell=bash disable=SC2154,SC2034
# The guide's order keeps a call, and the verdict names the standby until it has followed.
spoils_site
start_held_call
mark=$(call_mark)
follow_guide 1,3
has_verdict pbx-a "10.5.* on pbx-b, which cannot open the database"
follow_guide 4,5
has_no_end "the upgrade"
stop_phone
follow_guide '6,$'
survives_a_power_cut
