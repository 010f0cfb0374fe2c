# shellcheck shell=bash disable=SC2154,SC2034
# auto-failover returns to D-Bus after a restart of systemd or of the bus, and works without a bus.
start_held_call
mark=$(call_mark)
is_on_bus() { on "$active" "busctl list --unique | grep replicator-failover > /dev/null"; }
notices_stop() {
    run "$active" "systemctl stop mariadb"
    reports "$active" "mariadb.service has stopped"
    run "$active" "systemctl start mariadb"
}
wait_for 30 "auto-failover is on the bus" is_on_bus
run "$active" "systemctl mask --runtime --now dbus.socket dbus.service"
notices_stop
run "$active" "systemctl unmask --runtime dbus.socket dbus.service && systemctl start dbus.socket dbus.service"
wait_for 30 "auto-failover is on the new bus" is_on_bus
run "$active" "systemctl daemon-reexec"
wait_for 30 "auto-failover is connected to the new systemd" is_on_bus
find_roles
notices_stop
settle_site
has_no_end "a restart of the bus"
