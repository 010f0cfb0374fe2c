#!/bin/bash
# PID 1 of each guest of from-drbd.sh: sets the host up, and runs the commands that appear in $share.
export PATH=/run/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C
mount -t proc proc /proc 2> /dev/null
mount -t sysfs sys /sys 2> /dev/null
mount -t devtmpfs dev /dev 2> /dev/null
for dir in /run /mnt /srv /etc /var/lib /tmp; do mount -t tmpfs tmpfs $dir; done
share=/mnt/share
mkdir -p $share /run/{lock,bin,modules/lib/modules} /srv/pbx /var/lib/{drbd,replicator}
mount -t hostfs -o "$SHARE" none $share
touch $share/up
# shellcheck source=guest-words.sh
. "$share/guest-words.sh"

ln -s "/usr/lib/uml/modules/$(uname -r)" /run/modules/lib/modules/
export MODPROBE_OPTIONS="-d /run/modules"
must modprobe -a drbd xfs
must hostname "$NODE"
must ip link set lo up
must ip addr add "$ADDRESS/24" dev vec0
must ip link set vec0 up
must mount /dev/ubdc /var/lib/replicator
cp $share/drbd.conf /etc/
ln -s $share/repl{d,ctl} /run/bin/
# As with the real unit, starting returns when repld answers, and stopping when it has ended.
cat > /run/bin/systemctl << 'END'
#!/bin/bash
case $* in
    "enable --now repld@pbx")
        ! replctl status > /dev/null 2>&1 || exit 0
        setsid repld >> /mnt/share/repld.log 2>&1 < /dev/null &
        echo $! > /run/repld.pid
        until replctl status > /dev/null 2>&1; do kill -0 $! && sleep 0.1 || exit 1; done
        ;;
    "disable --now repld@pbx")
        kill "$(< /run/repld.pid)" || exit 1
        until flock -n /var/lib/replicator/pbx/lock true; do sleep 0.1; done
        ;;
    *) exit 1 ;;
esac
END
chmod 755 /run/bin/systemctl

for ((n = 1; ; n++)); do
    until [ -e $share/command-$n ]; do sleep 0.05; done
    bash $share/command-$n > $share/output-$n 2>&1 < /dev/null
    echo $? > $share/code-$n
done
