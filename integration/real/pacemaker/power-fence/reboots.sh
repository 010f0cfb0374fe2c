# shellcheck shell=bash disable=SC2154
# A planned reboot of either host needs no fence, also twice in a row.
before=$(fences)
set_switch fails
reboots() {
    expect "$1" 0 "replctl can-stop" "the other nodes continue"
    with_power shut_down "$1"
    wait_for 20 "$2 serves alone" serves_alone "$2"
    repair_host "$1"
    settle
}
for _ in 1 2; do
    undisturbed reboots "$standby" "$active"
    reboots "$active" "$standby"
done
set_switch works
[ "$(fences)" = "$before" ] && ! has_failed '' || die "a fence was requested"
