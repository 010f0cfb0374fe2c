# shellcheck shell=bash disable=SC2154,SC2034
# A call survives a shutdown of its host.
connect 1000
await_stored_legs 2
run "$active" "systemctl stop replicator-guard@pbx"
reboot_machine "$active"
are_recovered 1000
