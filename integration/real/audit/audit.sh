#!/bin/bash
# Plants setups in which a phone system would run on files that are not replicated, and follows the
# remedies. Asterisk, MariaDB and PostgreSQL are real; FreePBX's way to start Asterisk is imitated.
# shellcheck disable=SC2154
. "$(dirname "$0")/../lib.sh"
. "$here/audit/audit-site.sh"
set_up_site
for n in pbx-a pbx-b; do
    put $n /usr/sbin "$here/audit/fwconsole"
    put $n /usr/lib/systemd/system -m644 "$here/audit/freepbx.service"
done
# pm2_is_in_unit HOST
pm2_is_in_unit() { on "$1" "[ \$(ps -o unit= -p \$(pgrep -d, '^(PM2|node)') | grep -cx freepbx.service) = 2 ]"; }
spool=/var/spool/asterisk sounds=/usr/local/share/asterisk/sounds
link="mkdir -p /data && mv $spool /data/spool && ln -s /data/spool $spool"
run pbx-a "$link && systemctl enable --now mariadb postgresql"
both "rmdir $sounds && systemctl enable freepbx && fwconsole restart"
run pbx-a "replctl protect --yes --address $address/24"
refused pbx-b "$spool" "replctl protect --yes"
run pbx-b "$link && replctl protect --yes && ! pidof asterisk && ! pgrep '^(PM2|node)'"
serves pbx-a
run pbx-a "pidof postgres && pidof mariadbd && grep freepbx.service /proc/\$(pidof asterisk)/cgroup"
pm2_is_in_unit pbx-a || die "pm2 runs outside freepbx.service"
is_clean pbx-a
is_clean pbx-b
say "protect stops Asterisk and pm2 outside their unit, and refuses a missing link; a clean system has no finding"

run pbx-a "kill \$(pgrep '^(PM2|node)')"
wait_for 10 "pm2 ends" on pbx-a "! pgrep '^(PM2|node)' > /dev/null"
run pbx-a "fwconsole pm2"
wait_for 10 "pm2 and its child are in freepbx.service" pm2_is_in_unit pbx-a
is_clean pbx-a
say "a pm2 that a shell has started is moved into the unit"

run pbx-b "systemctl start asterisk && ! systemctl is-active asterisk && ! fwconsole start"
wait_for 10 "the standby has no Asterisk" on pbx-b "! pidof -q asterisk"
say "neither a package nor fwconsole starts Asterisk on the standby"

pid=$(on pbx-a "pidof asterisk")
run pbx-b "rm $spool && mkdir $spool"
run pbx-a "mkdir /data/{voicemail,moved} && ln -s /data/voicemail $spool/more && cp /etc/asterisk/asterisk.conf ."
run pbx-a "sed -i 's/^\[directories.*/[directories]/; s,^astspooldir.*,astspooldir => /data/moved,' /etc/asterisk/asterisk.conf"
run pbx-a "install -d -o mysql /data/tables && mariadb -e \"create database d; create table d.t (n int) data directory '/data/tables'\""
run pbx-b "mkdir /data/rows && printf '[mysqld]\ndatadir=/data/rows\n' > /etc/mysql/mariadb.conf.d/90-data.cnf"
finds pbx-b "MariaDB keeps data in /data/rows"
finds pbx-b "$spool does not lead"
finds pbx-a "/data/spool/more leads to /data/voicemail"
finds pbx-a "keeps data in /data/moved"
finds pbx-a "(mariadbd) writes to /data/tables"
run pbx-b "rm /etc/mysql/mariadb.conf.d/90-data.cnf && rmdir $spool && ln -s /data/spool $spool"
run pbx-a "cp asterisk.conf /etc/asterisk/"
both "sed -i '/^\[service\]/a local = [\"/data/voicemail\", \"/data/tables/d\"]' $file && replctl adjust"
serves pbx-a
run pbx-a "[ \$(pidof asterisk) = $pid ] && mariadb -e 'drop database d'"
say "links, settings and open files that leave the volume are found, and end no call"

run pbx-a "mkdir /data/calls && echo \$\$ > /sys/fs/cgroup/system.slice/freepbx.service/cgroup.procs &&
    { setsid sleep infinity 3> /data/calls/1.wav > /dev/null 2>&1 & echo \$! > recorder; }"
finds pbx-a "writes to /data/calls/1.wav"
run pbx-a "kill \$(< recorder) && mkdir $sounds && echo hello > $sounds/welcome.gsm"
finds pbx-a "has written to /data/calls/1.wav"
finds pbx-a "keeps data in $sounds"
run pbx-a "sed -i '/^directories/a \"/data/calls\", \"$sounds\",' $file"
refused pbx-a "systemctl stop replicator-failover@pbx" "replctl protect --yes"
run pbx-b "systemctl stop replicator-failover@pbx"
both "replctl protect --yes"
serves pbx-a
say "a closed recording and new prompts are found, and protect adds their directories"

# Nobody reads the requests of this file system, so each look at it hangs.
run pbx-a "mkdir /nas && systemd-run --unit nas sh -c 'exec 3<> /dev/fuse &&
    mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 nas /nas && exec sleep infinity'"
wait_for 10 "the dead file system is mounted" on pbx-a "grep -q ' /nas ' /proc/mounts"
run pbx-a "ln -s /nas/old $spool/archive && ! timeout -s KILL 1 stat /nas/old"
is_clean pbx-a
run pbx-a "systemctl stop nas && umount -c /nas && rm $spool/archive"
say "the audit does not wait for a hung mount"

unit=$(on pbx-a "systemctl show -P InvocationID freepbx")
run pbx-a "CHOWN_SECONDS=30 /usr/sbin/fwconsole restart && fwconsole stop && fwconsole start"
serves pbx-a
run pbx-a "[ \$(systemctl show -P InvocationID freepbx) = $unit ] && grep freepbx.service /proc/\$(pidof asterisk)/cgroup"
is_silenced_and_continues pbx-a
is_killed_after_cut pbx-a pbx-b
run pbx-b "ls /data/calls/1.wav $sounds/welcome.gsm"
say "a slow fwconsole restart is left alone, and its Asterisk is silenced and killed with the service"

run pbx-a "systemd-run --unit by-hand mariadbd --user=mysql"
run pbx-a "systemd-run --unit editor sh -c 'exec sleep infinity 3>> /etc/asterisk/draft'"
finds pbx-a "(mariadbd) uses this host"
finds pbx-a "(sleep) uses this host"
run pbx-b "fwconsole restart && mariadb -e 'create database newest' && replctl move pbx-a && ! pidof asterisk"
run pbx-a "mariadb newest -e '' && ! systemctl is-active by-hand && systemctl is-active editor"
finds pbx-a "(sleep) uses this host"
run pbx-a "$(grep -o -m 1 'kill [0-9]*' "$T/status.log")"
serves pbx-a
say "a start ends a server on the local copy, but only reports a bystander"

run pbx-b "replctl protect --yes --undo && systemctl start asterisk && systemctl is-active asterisk"
say "all cases have passed"
