# shellcheck shell=bash disable=SC2154,SC2034
# The kinds of year.sh that break the standby without changing a file. Only a drill can find them,
# and only another one shows the repair.
. "$here/asterisk/carrier.sh"

# drill_finds PATTERN: the drill must name the fault, exit with 1, and bring the service home
drill_finds() {
    local home=$active
    drill_says 1 "Lost: .*$1.*$standby: failed:"
    find_active
    [ "$active" = "$home" ] || die "the drill has left the service on $active"
}

kind sip-firewall disruptive
upkeep_sip_firewall() { block_packets "$standby" input "udp dport 5060"; drill_finds 5060; unblock "$standby"; drill_says 0; }

kind audio-firewall disruptive
upkeep_audio_firewall() { block_packets "$standby" input "udp dport 10000-30000"; drill_finds audio; unblock "$standby"; drill_says 0; }

kind trunk-route disruptive
upkeep_trunk_route() {
    [ -e "$T/carrier.log" ] || start_carrier
    at_active "cat >> /etc/asterisk/pjsip.conf" << END

[carrier$day]
type = endpoint
aors = carrier$day
[carrier$day]
type = aor
contact = sip:192.0.2.1:5090
qualify_frequency = 2
END
    asterisk_do "module reload res_pjsip.so"
    effect trunk-route wait_for 6 "the trunk answers" has_trunk "carrier$day"
    run "$standby" "ip rule add priority 1 ipproto 17 dport 5090 blackhole"
    drill_finds "the trunk .carrier"
    run "$standby" "ip rule del priority 1 blackhole"
    drill_says 0
}
has_trunk() { on "$active" "asterisk -rx 'pjsip show contacts' | grep ' $1/.* Avail' > /dev/null"; }
