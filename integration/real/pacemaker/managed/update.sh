# shellcheck shell=bash disable=SC2154
# A cluster from the released guide is updated host by host, and then takes the advice of check.
# The service never restarts, and the update turns no reset on.
spoils_site
[ -n "${RELEASED:-}" ] && has_own_kernel "$active" || skip "set RELEASED, and LAYOUT=kernel"
! has_old_guide || run "$standby" "systemctl disable --now replicator-reset@pbx"
update() {
    install_product "$1" "$bin" "$root"
    run "$1" "replctl restart && systemctl try-restart replicator-web@pbx replicator-reset@pbx"
    wait_for 10 "the reporter runs on $1" gives "$1" 0 "systemctl is-active replicator-pacemaker@pbx"
    wait_for 20 "$1 knows Pacemaker's view" gives "$1" 0 "replctl status --all" "Pacemaker would move the service"
}
for n in "${others[@]}" "$active"; do undisturbed update "$n"; done
expect "$active" 0 "systemctl is-active replicator-reset@pbx"

if has_old_guide; then
    expect "$standby" 3 "systemctl is-active replicator-reset@pbx"
    expect "$active" 0 "replctl check" "each change of the fence device restarts it"
    [ "$(grep -c pacemaker-setting "$T/said.log")" = 1 ] || die "the released configuration gets further warnings"
else
    expect "$active" 0 "replctl check" '^ok  *pacemaker'
fi
undisturbed follow_check "$active"
undisturbed run "$standby" "crm_resource -r fence -p pcmk_delay_max -v 2"
power_off "$active"
wait_for 40 "another host takes over" has_left "$active"
