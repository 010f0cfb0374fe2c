# shellcheck shell=bash disable=SC2154,SC2034
# A call survives a reboot of the active host, which then stays idle.
connect 1000
await_stored_legs 2
press mark 1000 1001
# The guard would wait five minutes for the end of the call.
run "$active" "systemctl stop replicator-guard@pbx"
swap_roles
reboot_machine "$standby"
are_recovered 1000
find_roles
standby_is_idle
