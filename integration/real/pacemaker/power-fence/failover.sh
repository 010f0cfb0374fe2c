# shellcheck shell=bash disable=SC2154
# Each host dies once. Pacemaker's one fence is enough for the disk, and the host rejoins by itself.
for n in "${hosts[@]}"; do expect "$n" 0 "replctl check" '^ok  *pacemaker'; done
expect "$standby" 0 "replctl status --all" "^$(block text pair | sed 's/pbx-[ab]/pbx-./g')$"

loses() {
    local before
    before=$(fences)
    kill_host "$1"
    wait_for 40 "$2 serves alone" serves_alone "$2"
    say "$2 serves alone"
    expect "$2" 10 "replctl can-stop" "no other node can take over"
    repair_host "$1"
    settle
    [ "$(fences)" = $((before + 1)) ] || die "the switch has reset: $(< "$switch/log")"
}
undisturbed loses "$standby" "$active"
loses "$active" "$standby"
