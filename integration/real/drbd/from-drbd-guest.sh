#!/bin/bash
# PID 1 of each guest of drbd-guests.sh: sets the host up, and runs the commands that appear in
# $share.
. "$(dirname "$0")/../guest-init.sh"
PATH=/run/bin:$PATH
for dir in /srv /etc /var/lib; do mount -t tmpfs tmpfs $dir; done
mkdir -p /run/{lock,bin,modules/lib/modules} /srv/{pbx,spool} /var/lib/{drbd,replicator}

ln -s "/usr/lib/uml/modules/$(uname -r)" /run/modules/lib/modules/
export MODPROBE_OPTIONS="-d /run/modules"
if [ -e $share/drbd.ko ]; then
    [ ! -d $share/utils ] || ln -s $share/utils/* /run/bin/
    must modprobe -a lru_cache libcrc32c tls ipv6
    must insmod $share/drbd.ko "usermode_helper=$(command -v drbdadm)"
    for module in handshake drbd_transport_tcp; do must insmod $share/$module.ko; done
else
    must modprobe -a drbd xfs
fi
must hostname "$NODE"
must ip addr add "$ADDRESS/24" dev vec0
must ip link set vec0 up
must mount /dev/ubdc /var/lib/replicator
mkdir -p /var/lib/replicator/.{etc,enabled} /etc/replicator /run/cut
must mount --bind /var/lib/replicator/.etc /etc/replicator
cp $share/drbd.conf /etc/
ln -s /proc/self/mounts /etc/mtab
ln -s $share/repl{d,ctl} /run/bin/
ln -s /usr/bin/mawk /run/bin/awk
ln -s /usr/bin/which.debianutils /run/bin/which
cat > /run/bin/calls << 'END'
#!/bin/bash
n=$(cat /srv/pbx/calls 2> /dev/null | wc -l)
until [ -e /run/stop ]; do
    echo $((++n)) >> /srv/pbx/calls && head -c 64K /dev/urandom > /srv/pbx/recording-$((n % 100)) && sync -f /srv/pbx || break
    echo $n >> /mnt/share/acknowledged
    read -r -t 0.4 <> /run/never
done
END
# As with the real units, starting returns when repld answers, and stopping when the process has
# ended.
cat > /run/bin/systemctl << 'END'
#!/bin/bash
enabled=/var/lib/replicator/.enabled/${*: -1}
case $* in
    "enable --now repld@pbx" | *"start repld@pbx"*)
        [ "$1" != enable ] || { touch "$enabled" && sync -f "$enabled"; }
        [ ! -e /run/repld.pid ] || exit 0
        setsid repld >> /mnt/share/repld.log 2>&1 < /dev/null &
        until replctl status > /dev/null 2>&1; do kill -0 $! && sleep 0.1 || exit 1; done
        echo $! > /run/repld.pid
        ;;
    "disable --now repld@pbx")
        rm -f "$enabled"
        [ -e /run/repld.pid ] || exit 0
        kill "$(< /run/repld.pid)"
        rm /run/repld.pid
        flock /var/lib/replicator/pbx/lock true
        ;;
    "start -- calls")
        mountpoint -q /srv/pbx && echo $$ > /sys/fs/cgroup/calls/cgroup.procs || exit 1
        setsid flock -n /run/calls.lock calls >> /mnt/share/service.log 2>&1 < /dev/null &
        ;;
    "stop -- calls") touch /run/stop && flock /run/calls.lock rm /run/stop ;;
    "show --all --property=ControlGroup -- calls") echo ControlGroup=/calls ;;
    "enable drbd"*) cd "${enabled%/*}" && touch "${@:2}" && sync -f . ;;
    "disable drbd"*) cd "${enabled%/*}" && rm -f "${@:2}" && sync -f . ;;
    is-enabled*) test -e "$enabled" ;;
    *) exit 1 ;;
esac
END
# The service has a control group, as under systemd.
mount -t cgroup2 none /sys/fs/cgroup && mkdir /sys/fs/cgroup/calls
# With /run/cut in its PATH, the process in /run/victim is interrupted just before or after the
# program that CUT names.
cat > /run/cut/.wrapper << 'END'
#!/bin/bash
PATH=${PATH#/run/cut:}
end() {
    [[ "$1 ${0##*/} ${*:2}" == $CUT* ]] || return 0
    [ "$HOW" != kill ] || { kill -KILL "$(< /run/victim)" && exit 1; }
    touch /mnt/share/cut && exec sleep infinity
}
end before "$@"
"${0##*/}" "$@" || exit
end after "$@"
END
chmod 755 /run/bin/{systemctl,calls} /run/cut/.wrapper
for program in systemctl mount umount blockdev drbdadm drbdmeta cibadmin crm_attribute crm_resource; do ln -s .wrapper /run/cut/$program; done

# Every boot starts DRBD, whether its unit is enabled or not, and gives it time to overwrite a disk.
if [ -e /var/lib/replicator/pbx/drbd.json ] && [ ! -e $share/pacemaker ]; then
    drbdadm adjust r0 >> $share/boot.log 2>&1
    timeout 10 drbdadm wait-connect r0 >> $share/boot.log 2>&1
fi
[ ! -e /var/lib/replicator/.enabled/repld@pbx ] || systemctl start repld@pbx
# shellcheck source=/dev/null
[ ! -e $share/pacemaker ] || . $share/pacemaker

# Pause with `read` on a FIFO. In this kernel, starting sleep would cost more than the commands do.
mkfifo /run/never
for ((n = 1; ; n++)); do
    until [ -e $share/command-$n ]; do read -r -t 0.05 <> /run/never; done
    bash $share/command-$n > $share/output-$n 2>&1 < /dev/null
    echo $? > $share/code-$n
done
