# shellcheck shell=bash disable=SC2154,SC2034
# A drill records afresh, so a new rule in both firewalls is no difference.
has_verdict "$standby" 'last drill: none is recorded'
wait_for 30 "the audio ports are reached" has_recorded audio
for n in pbx-a pbx-b; do block_packets $n input "udp dport 10000-20000"; done
drill_says 0 "$standby: offers [^:]* reached ports, 2 certificates, 1 registration, 1 trunk and [0-9]+ modules" "not compared: audio port" "The drill has passed"
reports "$standby" 'last drill: passed .* ago'
