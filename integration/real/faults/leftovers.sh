#!/bin/bash
# auto-failover removes the devices and mounts that a killed command has left, and no others.
. "$(dirname "$0")/../lib.sh"
need_root
[ -n "${OWN_NAMESPACE:-}" ] || OWN_NAMESPACE=1 exec unshare --mount -- "$0" "$@"
need nbdfuse fusermount3 losetup mkfs.ext4 findmnt fsfreeze nbdcopy debugfs
[ -e /dev/fuse ] || skip "no /dev/fuse"
scratch

# The command cleans nothing up, and fails on any leftover of its previous run.
cat > "$T/serve" << END
#!/bin/bash
set -e
cd $T/m
env -i PATH="\$PATH" $bin/replctl --config $T/pbx.toml --node pbx-a attach data $T/disk
mount $T/disk fs
mkdir -p fs/etc fs/cache fs/tree
mount --bind fs/etc 'bound here'
mount -t tmpfs cache fs/cache
mount --rbind shared fs/tree
echo \$\$ > $T/command.pid
exec sleep 1000
END
chmod +x "$T/serve"
# The test needs no expiry of the lease, and a busy machine must not cause one.
MORE_CONFIG=$(printf 'lease_ms = 5000\n[failover]\ncommand = "%s/serve"' "$T") cluster 64MiB data=32MiB rec=32MiB
promote pbx-a

mkdir "$T/m" && mount -t tmpfs places "$T/m" && mkdir "$T/m"/{fs,"bound here",shared,hand} || die "mount"
for device in disk hand; do at_end "ctl pbx-a detach --force --timeout 2 $T/$device"; done
at_end "umount -l $T/m"
# Two mounts must survive: one hidden under the command's mount, and a shared tree that the command
# binds into its volume.
mount -t tmpfs below "$T/m/fs" && mount -t tmpfs shared "$T/m/shared" && mount --make-shared "$T/m/shared" &&
    mkdir "$T/m/shared/inner" && mount -t tmpfs inner "$T/m/shared/inner" || die "mount"
ctl pbx-a attach data "$T/disk" && mkfs.ext4 -q "$T/disk" && ctl pbx-a detach "$T/disk" || die "mkfs"

mounts() { findmnt -rnR -o TARGET,SOURCE "$T/m" | sort; }
run_auto_failover() {
    "$bin/replctl" --config "$config" --node pbx-a auto-failover >> "$T/auto.log" 2>&1 < /dev/null &
    auto=$!
}
starts() {
    wait_for 90 "$1" test -s "$T/command.pid"
    command=$(< "$T/command.pid")
    rm "$T/command.pid"
}
run_auto_failover
at_end "kill -KILL \$auto"
starts "the service starts"
# An operator attaches another volume while the service runs.
ctl pbx-a attach rec "$T/hand" && mkfs.ext4 -q "$T/hand" && mount "$T/hand" "$T/m/hand" || die "the second volume"
expected=$(mounts | grep -v "^$T/m/fs/\|^$T/m/bound\|^$T/m/fs /dev/")
is_clean() { [ "$(mounts)" = "$expected" ] && [ ! -L "$T/disk" ]; }

echo kept > "$T/m/fs/file" && fsfreeze --freeze "$T/m/fs" || die "freeze"
kill -KILL "$auto"
run_auto_failover
starts "the service starts after auto-failover was killed"
[ "$(< "$T/m/fs/file")" = kept ] || die "the file is lost"
[ "$(grep -c 'was frozen, and is thawed' "$T/auto.log")" = 1 ] || die "the log does not name the thaw once"
say "a new auto-failover removes what its predecessor's command has left, also if that is frozen"

kill -KILL "$command"
wait_for 60 "only the other mounts are left" is_clean
say "a killed command loses its device, its bind mounts and its nested mounts; the others stay"

kill -TERM "$auto"
wait "$auto"
promote pbx-a
run_auto_failover
starts "the service starts again"
kill -TERM "$auto"
wait "$auto"
is_clean || die "auto-failover has ended before its cleanup: $(mounts)"
say "auto-failover cleans up before it ends"

# like_a_container: keeps the current mounts in another namespace, so that no unmount flushes them
like_a_container() {
    unshare --mount --propagation private sleep 1000 &
    container=$!
    at_end "kill $container"
    wait_for 10 "the namespace exists" grep -qx sleep "/proc/$container/comm"
}
# is_on_volume VOLUME FILE: reads the file without the cache of any mount
is_on_volume() {
    nbdcopy "$(uri pbx-a "$1")" "$T/image" && { e2fsck -p "$T/image"; debugfs -R "cat $2" "$T/image"; } 2>&1 | grep -x written
}
promote pbx-a
run_auto_failover
starts "the service starts again"
like_a_container
echo written > "$T/m/fs/last"
kill -TERM "$auto"
wait "$auto"
promote pbx-a
is_on_volume data last || die "a planned stop has lost the last write"
umount "$T/m/hand" && ctl pbx-a detach --force "$T/hand"
at_end "ctl pbx-a detach --force --timeout 2 $T/again"
ctl pbx-a attach rec "$T/again" && mount "$T/again" "$T/m/hand" || die "the second volume"
like_a_container
echo written > "$T/m/hand/last" && umount "$T/m/hand" && ctl pbx-a detach --force "$T/again"
is_on_volume rec last || die "a detach after an unmount has lost the last write"
say "a planned stop and a detach flush a file system that another namespace keeps mounted"
