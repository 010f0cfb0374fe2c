#!/bin/bash
# Each guest of nine-hosts.sh. As PID 1 it installs the programs, loads DRBD and executes systemd, which
# starts the script again to run the commands that appear in the share.

if [ "${1:-}" = checks ]; then
    export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin LANG=C HOME=/run
    # A read from this pipe pauses without a new process, which is slow in a guest.
    exec 9<> <(:)
    for ((n = 1; ; n++)); do
        until [ -e /mnt/share/command-$n ]; do read -r -t 0.1 -u 9; done
        bash /mnt/share/command-$n > /mnt/share/output-$n 2>&1 < /dev/null 9<&-
        echo $? > /mnt/share/code-$n
    done
fi

# Keeps /etc and /var on a disk, so that a reboot starts the units that are enabled.
before_systemd() {
    local dir
    mkdir /mnt/rest
    mount /dev/ubdc /mnt/rest
    if [ ! -e /mnt/rest/etc ]; then
        echo "$NODE" > /etc/hostname
        rm -f /etc/systemd/system/dbus.{service,socket}
        mkdir -p /var/lib/drbd /var/log/journal
        ln -s /run/lock /var/lock
        cp -r /mnt/share/etc /
        cp -a /etc /var /mnt/rest/
    fi
    for dir in etc var; do mount --bind /mnt/rest/$dir /$dir; done
    mkdir /srv/pbx
    cp -dR --preserve=mode --remove-destination /mnt/share/usr /
    ln -s /usr/bin/mawk /usr/local/bin/awk
    ln -s /usr/bin/which.debianutils /usr/local/bin/which
    mount --bind -o X-mount.mkdir /mnt/modules/lib/modules /usr/lib/modules
    modprobe -a lru_cache libcrc32c tls ipv6 xfs
    for module in drbd handshake drbd_transport_tcp; do insmod /mnt/share/$module.ko; done
    ip link set lo up
    ip address add "$ADDRESS/24" dev vec0
    ip link set vec0 up
    # IPsrcaddr needs a default route. This one ends in the test's network namespace.
    ip route add default via 10.77.0.254
}
# shellcheck source=../guest-systemd.sh
. "$SHARE/guest-systemd.sh"
