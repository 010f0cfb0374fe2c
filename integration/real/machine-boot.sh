#!/bin/bash
# PID 1 of one machine of machines.sh: mounts the machine's root, and executes systemd.
#
#   machine-boot.sh DIRECTORY NAME
set -eu
dir=$1 name=$2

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
for minor in {0..63}; do mknod -m 660 "dev/loop$minor" b 7 "$minor"; done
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
