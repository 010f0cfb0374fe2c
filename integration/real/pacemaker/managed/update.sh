# shellcheck shell=bash disable=SC2154
# A cluster from the released guide is updated host by host, and then takes the advice of check.
# The service never restarts.
spoils_site
[ -n "${RELEASED:-}" ] && has_own_kernel "$active" || skip "set RELEASED, and LAYOUT=kernel"
update() {
    install_product "$1" "$bin" "$root"
    run "$1" "replctl restart && systemctl try-restart replicator-web@pbx replicator-reset@pbx"
    wait_for 10 "the reporter runs on $1" gives "$1" 0 "systemctl is-active replicator-pacemaker@pbx"
    wait_for 20 "$1 knows Pacemaker's view" gives "$1" 0 "replctl status --all" "Pacemaker would move the service"
}
for n in "${others[@]}" "$active"; do undisturbed update "$n"; done
expect "$active" 0 "systemctl is-active replicator-reset@pbx"

expect "$active" 0 "replctl check" '^ok  *pacemaker'
undisturbed follow_check "$active"
undisturbed run "$standby" "crm_resource -r fence -p pcmk_delay_max -v 2"
power_off "$active"
wait_for 40 "another host takes over" has_left "$active"
