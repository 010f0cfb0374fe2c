# shellcheck shell=bash disable=SC2154,SC2034
# A move keeps a share inside a directory.
share=/var/spool/asterisk/monitor file=/etc/asterisk/udptl.conf dead=/var/spool/asterisk/dead
has_share() { both "grep -x \$(hostname) $share/host && [ -e $share/more/file ] && grep -x mounted $file"; }
# is_released HOST: no process has the volume mounted, not even in a sandbox
is_released() { run "$1" "! grep -sl ' /srv/pbx ' /proc/[0-9]*/mountinfo | grep ."; }
# A tmpfs stands in for NFS.
both "mount -t tmpfs -o X-mount.mkdir share $share && hostname > $share/host"
both "mount -t tmpfs -o X-mount.mkdir more $share/more && touch $share/more/file"
both "echo mounted > /run/file && mount --bind /run/file $file"
# Nobody reads the requests of this file system, so each look at it hangs.
run "$standby" "mkdir $dead && systemd-run -u dead sh -c 'exec 3<> /dev/fuse &&
    mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 dead $dead && exec sleep infinity'"
wait_for 10 "the dead file system is mounted" on "$standby" "grep -q $dead /proc/mounts"
run "$standby" "replctl move $standby"
has_share
is_released "$active"
reports "$standby" "the volume hides the file system on $dead"
run "$active" "umount -R $share $file && replctl move $active"
is_released "$standby"
run "$standby" "systemctl stop dead && umount -cl $dead && [ -e $share/more/file ] && umount -R $share $file"
both "! grep -e $share -e $file /proc/mounts && ! journalctl -b -u replicator-failover@pbx | grep 'ha[ds] left'"

run "$standby" "mount --bind /opt $share"
reports "$standby" "the volume will hide the file system on $share"
run "$standby" "umount $share"
