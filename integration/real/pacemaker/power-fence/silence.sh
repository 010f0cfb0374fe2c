# shellcheck shell=bash disable=SC2154
# A node that does not answer may still serve, or be needed. No screen calls it harmless, and no force
# gets past it.
hangs() {
    run "$standby" "systemctl kill -s STOP --kill-whom=main repld@pbx"
    expect "$standby" 0 "replctl can-stop || true" "stops without $standby\|waits for $standby\|unknown whether"
    wait_for 40 "$active continues" serves "$active"
}
undisturbed hangs

has_more_fences() { [ "$(fences "$1")" != "$2" ]; }
stays_unreachable() {
    local before
    before=$(fences "$standby")
    block_replication add "$active"
    wait_for 40 "$standby is fenced" has_more_fences "$standby" "$before"
    wait_for 40 "$standby shows Pacemaker's view" gives "$standby" 0 "replctl status --all" "Pacemaker shows the service on $active"
    ! grep -q -e --force "$T/said.log" || die "the status offers a force beside a running service"
    expect "$standby" 0 "! echo pbx | replctl promote --force" "answers for"
    block_replication del "$active"
}
undisturbed stays_unreachable

# The service moves, and the verdict's advice leads to the cause.
run "$active" "systemctl mask --now repld@pbx"
wait_for 40 "$standby takes over" serves "$standby"
expect "$active" 0 "replctl check" "systemctl unmask repld@pbx"
run "$active" "systemctl unmask repld@pbx && systemctl start repld@pbx && crm_resource --cleanup"
