# shellcheck shell=bash disable=SC2154,SC2034
# No row is lost in a reboot of both hosts.
run "$standby" "systemctl poweroff --no-block"
wait_for 120 "$standby shuts down" is_empty "$standby"
power_off "$standby"
run "$active" "systemctl stop replicator-guard@pbx"
reboot_machine "$active"
power_on "$standby"
serves "$active"
adds_row "$active"
move_to "$standby"
adds_row "$standby"
note_others
