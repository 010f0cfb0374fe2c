# shellcheck shell=bash disable=SC2154,SC2034
# The audit does not wait for a hung mount.

# Nobody reads the requests of this file system, so each look at it hangs.
run "$active" "mkdir /nas && systemd-run --unit nas sh -c 'exec 3<> /dev/fuse &&
    mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 nas /nas && exec sleep infinity'"
wait_for 10 "the dead file system is mounted" on "$active" "grep -q ' /nas ' /proc/mounts"
run "$active" "ln -s /nas/old $spool/archive && ! timeout -s KILL 1 stat /nas/old"
is_clean "$active"
run "$active" "systemctl stop nas && umount -c /nas && rm $spool/archive"
