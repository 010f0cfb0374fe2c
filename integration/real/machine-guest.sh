#!/bin/bash
# The guest of machine-kernel.sh. As PID 1 it mounts the machine's root and executes systemd, which
# starts the script again to run the commands of on_guest.
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin LANG=C.UTF-8 HOME=/root TERM=dumb

if [ "${1:-}" = jobs ]; then
    shopt -s nullglob
    journalctl -f -n all -o short-precise > /share/journal &
    # A read from this pipe pauses without a new process, which is slow in a guest.
    exec 9<> <(:)
    touch /share/up
    while :; do
        for job in /share/jobs/*; do
            rm "$job"
            job=/share/${job##*/}
            { bash -o pipefail "$job/command" < "$job/input" > "$job/output" 2> "$job/errors" 9<&-; echo $? > "$job/code"; } &
        done
        read -r -t 0.1 -u 9
    done
fi
[ $$ = 1 ] || exit 2

set -e
mount -t proc proc /proc
mountpoint -q /dev || mount -t devtmpfs dev /dev
mount /dev/ubda /mnt
cd /mnt
mkdir -p lib work root disk
ln -sfn /usr/lib/uml/modules lib/modules
modprobe -d /mnt -a overlay ipv6 nbd
[ -d changes ] || cp -a "$SHARE/../changes" .
mount -t overlay -o "lowerdir=$SHARE/../../debian/,upperdir=changes,workdir=work" overlay root
cd root
mount --bind -o X-mount.mkdir ../disk var/lib/replicator
mount --bind -o X-mount.mkdir /usr/lib/uml/modules usr/lib/modules
mount -t hostfs -o "X-mount.mkdir,$SHARE" none share
mount --bind /dev dev
mount -t proc proc proc

ip -batch - << END
link set lo up
link set vec0 name eth0 up
link set vec1 name eth1 up
address add 10.0.0.$NUMBER/24 dev eth0
address add 192.0.2.1$NUMBER/24 dev eth1
route add default via 192.0.2.1
END

for unit in getty.target timers.target e2scrub_reap.service; do ln -sf /dev/null "etc/systemd/system/$unit"; done
cp "$0" usr/local/sbin/machine-guest
printf '[Service]\nExecStart=/usr/local/sbin/machine-guest jobs\nWorkingDirectory=/root\n' > etc/systemd/system/jobs.service
ln -sfn ../jobs.service etc/systemd/system/multi-user.target.wants/

pivot_root . .
umount -l .
cd /
exec /lib/systemd/systemd --show-status=false
