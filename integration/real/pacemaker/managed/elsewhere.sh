# shellcheck shell=bash disable=SC2154
# An address without a colocation runs on another host than the service. That is an outage, and the
# verdict's command ends it. A resource that is apart on purpose raises no alarm.
crm_load() { run "$active" "crm -F configure load update -"; }

add_stray() {
    crm_load << END
primitive second ocf:heartbeat:IPaddr2 params ip=192.0.2.30 cidr_netmask=24
order second_after_ms_repl Mandatory: ms_repl:promote second:start
location second_home second 10: $standby
END
    is_idle "$active"
    expect "$active" 0 "replctl status --all" "^pbx is down.*runs second on another host" "colocation keeps second with"
    expect "$active" 0 "replctl check" "colocation keeps second with" "second has no monitor"
    follow_status "$active"
    is_idle "$active"
    expect "$active" 0 "ip address" 192.0.2.30/
    follow_check "$active"
}
undisturbed add_stray

add_reports() {
    crm_load << END
primitive reports ocf:pacemaker:Dummy
order reports_after_g_pbx Mandatory: g_pbx reports
colocation reports_apart -inf: reports g_pbx
END
}
undisturbed add_reports
expect "$active" 0 "replctl check && replctl can-stop" '^ok  *pacemaker'
undisturbed run "$active" "crm -w resource stop second reports && crm -F configure delete second reports"
