# shellcheck shell=bash disable=SC2154
# A carrier at 192.0.2.1:5090, which is silent while $T/outage exists, and the hosts' firewalls.

start_carrier() { (outside setsid "$here/asterisk/carrier.py" "$T/outage" >> "$T/carrier.log" 2>&1 &) }

host_nft() { nsenter -t "$(< "$T/$1/init")" -n nft "${@:2}"; }
# block_packets HOST input|output MATCH: drops those packets until the situation ends
block_packets() {
    host_nft "$1" -f - <<< "table inet own { chain $2 { type filter hook $2 priority 0; ${2:0:1}if lo accept; $3 drop; }; }" || die "no firewall"
    at_end "unblock $1"
}
unblock() { host_nft "$1" delete table inet own; }

# drill_says EXIT-CODE PATTERN...
drill_says() {
    local pattern
    on "$active" "replctl drill --yes" > "$T/drill.log" 2>&1
    [ $? = "$1" ] || die "the drill does not exit with $1: $(< "$T/drill.log")"
    tee -a "$T/commands.log" < "$T/drill.log" | tr -s ' \n' ' ' > "$T/drill"
    for pattern in "${@:2}"; do grep -qE -- "$pattern" "$T/drill" || die "no '$pattern' from the drill: $(< "$T/drill.log")"; done
}
