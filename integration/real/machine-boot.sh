#!/bin/bash
# Boots one machine of machines.sh. The script starts in a new network namespace, and connects the
# cables. It then runs again as PID 1, mounts the machine's root and executes systemd.
#
#   machine-boot.sh DIRECTORY NAME NUMBER
set -eu
dir=$1 name=$2 number=$3

# connect CABLE ADDRESS
connect() {
    local switch
    switch=$(< "$dir/switch")
    ip link add "eth$1" index "$number$1" address "02:00:00:00:0$1:0$number" type veth peer name "$name-$1" index "1$number$1" netns "$switch"
    nsenter -t "$switch" -n ip link set "$name-$1" master "br$1" up
    ip address add "$2/24" dev "eth$1"
    ip link set "eth$1" up
}

if [ $$ != 1 ]; then
    ip link set lo up
    if [ "$name" = pbx-w ]; then
        connect 2 "203.0.113.$number"
        ip route add default via 203.0.113.1
    else
        connect 0 "10.0.0.$number"
        connect 1 "192.0.2.1$number"
        ip route add default via 192.0.2.1
    fi
    exec unshare --mount --uts --ipc --pid --cgroup --fork "$0" "$@"
fi

cd "$dir/$name"
# Without "volatile", each sync of the root would flush the real machine's whole file system.
rm -rf work/work
mount -t overlay -o "volatile,lowerdir=$dir/debian/,upperdir=changes,workdir=work" overlay root
cd root
mount --bind -o X-mount.mkdir ../disk var/lib/replicator
# All machines share this directory, as they would a network file system.
[ ! -d "$dir/storage" ] || mount --bind -o X-mount.mkdir "$dir/storage" mnt/backup

# The kernel is shared, so its settings are read-only. Only those of the network are the machine's.
mount -t proc proc proc
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
[ ! -e proc/sysrq-trigger ] || mount --bind /dev/null proc/sysrq-trigger
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
# The kernel's NBD client works only in the first network namespace, so hide it.
mount -t tmpfs -o ro tmpfs sys/module

mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty,fuse,loop-control} dev/
for minor in {0..63}; do mknod "dev/loop$minor" b 7 "$minor"; done
mount -t devpts -o X-mount.mkdir,newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

# Loop devices outlive a machine. Record them, so that power_off can remove them.
: > loops
cat > usr/local/sbin/losetup << 'END'
#!/bin/sh
case " $* " in *" --show "*) ;; *) exec /usr/sbin/losetup "$@" ;; esac
device=$(/usr/sbin/losetup "$@") || exit
read -r sequence < "/sys/block/${device#/dev/}/diskseq"
echo "${device#/dev/} $sequence" >> /loops
echo "$device"
END
chmod 755 usr/local/sbin/losetup

# Mask the units that act on the shared kernel or its disks, and the periodic jobs.
for unit in systemd-{binfmt,sysctl,modules-load,remount-fs,random-seed,pstore}.service e2scrub_reap.service \
    proc-sys-fs-binfmt_misc.automount sys-kernel-{config,debug,tracing}.mount sys-fs-fuse-connections.mount \
    dev-hugepages.mount systemd-journald-audit.socket getty.target timers.target; do
    ln -sf /dev/null "etc/systemd/system/$unit"
done

pivot_root . .
umount -l .
cd /
# systemd does this itself only on real hardware. Sandboxed units need it to see later mounts.
mount --make-rshared /
container=namespaces exec setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-audit_read /lib/systemd/systemd
