# shellcheck shell=bash disable=SC2154
# An error stops the service's file system. auto-failover checks it and mounts it again by itself.
for_each_host() { local n; for n in "$active" "$standby"; do on "$n" "$1"; done; }
has_left_stopped_mount() { for_each_host "mountpoint -q /srv/pbx && touch /srv/pbx/written && echo yes" 2> /dev/null | grep -q yes; }
run "$active" "mount -o remount,abort /srv/pbx; ! touch /srv/pbx/written"
wait_for 60 "a new mount takes writes" has_left_stopped_mount
wait_for 30 "the cluster is ok" site_is_ok
find_active
takes_calls stopped-mount
