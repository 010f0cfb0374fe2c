# shellcheck shell=bash disable=SC2154
# The Primary outwaits each kind of restart of the standby's repld. If replication stays away, it has
# the standby fenced, and never itself.
before=$(fences)
for command in "replctl restart --force" "systemctl restart repld@pbx" "systemctl kill -s KILL --kill-whom=main repld@pbx"; do
    undisturbed run "$standby" "$command"
done
[ "$(fences)" = "$before" ] || die "a restart has caused a fence"

loses_replication() {
    local before
    before=$(fences "$active")
    set_switch fails
    block_replication add "$standby"
    wait_for 20 "the fence fails" has_failed "$standby"
    expect "$active" 0 "replctl status --all" "^pbx is down" "stonith_admin --history $standby"
    rm "$switch"/failed-*
    set_switch works
    wait_for 20 "$active continues" serves "$active"
    [ "$(fences "$active")" = "$before" ] || die "the Primary was fenced"
    accepted "$active" "stonith_admin --history $standby --verbose --output-as=xml"
    expect_output 'client="stonith_admin'
}
undisturbed loses_replication
