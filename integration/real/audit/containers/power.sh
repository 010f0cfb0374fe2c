# shellcheck shell=bash disable=SC2154,SC2034
# No row is lost in a power cut, and no container of the service starts at boot.
power_off "$active"
wait_for 120 "$standby takes over" says "$standby" "$standby serves"
wait_for 60 "all containers run" on "$standby" "systemctl -q is-active replicator-podman@notes"
adds_row "$standby"
power_on "$active"
runs_only_other "$active" || die "a container has started at boot"
serves "$standby"
note_others
