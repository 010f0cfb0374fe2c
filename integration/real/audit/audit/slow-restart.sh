# shellcheck shell=bash disable=SC2154,SC2034
# A slow fwconsole restart is left alone, and its Asterisk is silenced and killed with the service.
unit=$(on "$active" "systemctl show -P InvocationID freepbx")
run "$active" "CHOWN_SECONDS=30 /usr/sbin/fwconsole restart && fwconsole stop && fwconsole start"
serves "$active"
run "$active" "[ \$(systemctl show -P InvocationID freepbx) = $unit ] && grep freepbx.service /proc/$(asterisk_pid "$active")/cgroup"
is_silenced_and_continues "$active"
is_killed_after_cut "$active" "$standby"
