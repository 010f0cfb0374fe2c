#!/bin/bash
# PID 1 of one host of cluster.sh. The host has its own namespaces, so Corosync and Pacemaker see a
# separate machine. Killing this process kills everything on the host.
#
#   cluster-node.sh NAME NUMBER DIRECTORY DAEMON PROGRAMS      the last two are directories

set -u
PATH=/usr/sbin:/usr/bin:/sbin:/bin
name=$1 number=$2 dir=$3 daemon=$4 programs=$5
# A host resets itself by sending SIGUSR1 here. `revive` in cluster-hosts.sh then boots it again.
trap 'exit 0' USR1

mount -t proc proc /proc
# A fenced host resets itself, which must never reset the real machine. With SysRq disabled,
# Pacemaker can only use the reboot system call, which just ends this PID namespace.
for switch in /proc/sysrq-trigger /proc/sys/kernel/sysrq; do
    [ ! -e $switch ] || mount --bind /dev/null $switch || exit 1
done
mount -t tmpfs -o mode=755,size=64m tmpfs /run
mount -t tmpfs -o mode=1777,size=256m tmpfs /dev/shm
# Overlays make the agents, programs and config appear installed, without changing the machine.
for place in usr/sbin usr/local/bin usr/lib etc; do
    mount -t overlay -o "ro,lowerdir=$dir/$place:/$place" overlay "/$place" || exit 1
done
for place in etc/corosync var/lib/corosync var/lib/pacemaker var/log; do
    mount --bind "$dir/$name/$place" "/$place"
done
mount --bind "$dir/hosts" /etc/hosts
mount -t tmpfs -o mode=755 tmpfs /srv
mkdir -p /run/lock /run/resource-agents /run/crm /run/host /srv/pbx /run/postgresql
chown postgres /run/postgresql
mount --bind "$dir/$name/host" /run/host
touch /run/host/alerts
chown hacluster:haclient /run/crm /run/host/alerts && chmod 750 /run/crm
hostname "$name"
# The guides of these hosts use another network for the phones.
ip -4 address flush dev eth1
ip address add "192.168.1.$number/24" dev eth1
ip route replace default via 192.168.1.254
echo ready > /run/host/ready

# Keep repld running independently of Pacemaker, as systemd does.
(
    until [ -e /run/host/halt ]; do
        "$daemon/repld" --config "$dir/pbx.toml" --node "$name" >> /var/log/repld.log 2>&1 &
        if [ -e /run/host/slow ]; then
            # Simulate a repld that replays a long journal: its socket exists, but it does not
            # answer.
            until [ -S /run/replicator/pbx/admin.sock ]; do sleep 0.001; done
            kill -STOP $!
            while [ -e /run/host/slow ]; do sleep 0.1; done
            kill -CONT $!
        fi
        wait $!
        sleep 1
    done
    touch /run/host/halted
) &
# Log repld's events for the final checks. Skip that on a phone system, which has no such checks and
# would be slowed down.
until [ -e /etc/replicator/pbx.env ]; do
    "$programs/replctl" --config "$dir/pbx.toml" --node "$name" events --json >> /run/host/events 2> /dev/null
    sleep 0.05
done &
reset-when-fenced "$dir/pbx.toml" kill -USR1 1 > /var/log/reset.log 2>&1 &
# Start the cluster manager only after the test has created the file system.
until [ -s /run/host/join ]; do sleep 0.1; done
# On a phone system, run the command of the standby unit.
if [ -e /etc/replicator/pbx.env ]; then
    standby=$(sed -n 's/^ExecStart=//p' "/usr/lib/systemd/system/replicator-standby@.service")
    while true; do
        $standby >> /var/log/standby.log 2>&1
        sleep 1
    done &
fi
if [ "$(< /run/host/join)" = auto-failover ]; then
    while true; do
        replctl auto-failover >> /var/log/failover.log 2>&1
        sleep 1
    done &
    wait
fi
# Restart Corosync and Pacemaker when they fail, as systemd does in docs/reference/pacemaker.md.
# Pacemaker stays down after a deliberate stop.
while true; do
    corosync -f > /var/log/corosync.out 2>&1
    sleep 1
done &
if grep -q 'model: net' /etc/corosync/corosync.conf; then
    mkdir /run/corosync-qdevice
    while true; do
        corosync-qdevice -f >> /var/log/qdevice.log 2>&1
        sleep 0.2
    done &
fi
code=1
while [ $code != 0 ] && [ $code != 100 ]; do
    until corosync-cfgtool -s > /dev/null 2>&1; do sleep 0.05; done
    PCMK_logfile=/var/log/pacemaker/pacemaker.log PCMK_logfacility=none PCMK_debug=no pacemakerd > /var/log/pacemakerd.out 2>&1 &
    wait $!
    code=$?
    sleep 1
done
sleep infinity &
wait
