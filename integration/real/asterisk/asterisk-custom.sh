#!/bin/bash
# Protects an Asterisk that differs from a fresh install, as a real site's does. Its data is on
# another disk, the standby has other files, and it has trunks on TCP and TLS. fail2ban, rsyslog,
# logrotate, incron, cron and a path unit use its logs.
# shellcheck disable=SC2154,SC2034
. "$(dirname "$0")/../lib.sh"
. "$here/cluster-page.sh"
. "$here/machines.sh"
. "$here/asterisk/installed.sh"
. "$here/asterisk/calls.sh"
. "$here/asterisk/guide.sh"
. "$here/asterisk/checks.sh"

debian_name=custom
debian_packages+=(fail2ban python3-pyinotify nftables rsyslog logrotate cron postgresql incron)
mailbox=/data/spool/voicemail/default/102/INBOX
own_files="/usr/share/asterisk/sounds/custom/welcome.gsm /usr/share/asterisk/agi-bin/route"
file=/etc/replicator/pbx.toml
attackers=100

said() { grep -qE -- "$1" "$T/commands.log" || die "no command has printed: $1"; }

set_up_watchers() {
    run "$1" "cat > /etc/fail2ban/jail.d/site.local" << END
[sshd]
enabled = false
[asterisk]
enabled = true
banaction = nftables-multiport
maxretry = 2
bantime = 1d
ignoreself = false
END
    run "$1" "cat > /etc/rsyslog.d/site.conf" << END
module(load="imfile")
input(type="imfile" file="/var/log/asterisk/messages" tag="pbx" facility="local5")
local5.* /var/log/forwarded
END
    run "$1" "cd /etc/systemd/system && printf '[Path]\nPathModified=/var/log/asterisk/note\n' > note.path &&
        printf '[Service]\nExecStart=cp /var/log/asterisk/note /run/note\n' > note.service"
    run "$1" "echo '/var/log/asterisk/note IN_CLOSE_WRITE cp /var/log/asterisk/note /run/incron-note' > /etc/incron.d/site"
    run "$1" "touch /var/log/asterisk/note && systemctl restart fail2ban rsyslog incron note.path"
}

set_up_trunks() {
    local kind port=5060
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=trunk -keyout - > "$T/trunk.pem" 2> /dev/null || die "no certificate"
    put pbx-a /etc/asterisk "$T/trunk.pem"
    (outside "$here/asterisk/trunk.py" 5060 >> "$T/trunks.log" 2>&1 < /dev/null &)
    (outside "$here/asterisk/trunk.py" 5061 "$T/trunk.pem" >> "$T/trunks.log" 2>&1 < /dev/null &)
    for kind in tcp tls; do
        run pbx-a "cat >> /etc/asterisk/pjsip.conf" << END
[$kind]
type = transport
protocol = $kind
bind = 0.0.0.0:$port
method = tlsv1_2
cert_file = /etc/asterisk/trunk.pem
priv_key_file = /etc/asterisk/trunk.pem
[$kind-trunk]
type = endpoint
transport = $kind
aors = $kind-trunk
[$kind-trunk]
type = aor
contact = sip:203.0.113.1:$port\;transport=$kind
qualify_frequency = 5
END
        port=5061
    done
}
# trunks_see ADDRESS
trunks_see() {
    local kind
    : > "$T/trunks.log"
    for kind in TCP TLS; do
        wait_for 10 "the $kind trunk sees $1" grep -qxF "$kind from $1 names $1" "$T/trunks.log"
    done
}

set_up_site() {
    local n
    before_the_guide
    for n in pbx-a pbx-b; do set_up_watchers $n; done
    set_up_trunks
    run pbx-a "systemd-run -u reader tail -f /var/log/asterisk/note &&
        systemd-run -u uploader python3 -m pyinotify -e IN_CREATE /data/spool/monitor"
    run pbx-a "systemctl stop asterisk mariadb postgresql@$postgresql-main && mv $mariadb_data /data/mysql && mkdir $mariadb_data &&
        printf '[mysqld]\ndatadir = /data/mysql\n' > /etc/mysql/mariadb.conf.d/90-site.cnf &&
        mv /var/lib/postgresql/$postgresql/main/pg_wal /data/ && ln -s /data/pg_wal /var/lib/postgresql/$postgresql/main/ &&
        mkdir /opt/music && printf '[own]\nmode = files\ndirectory = /opt/music\n' >> /etc/asterisk/musiconhold.conf &&
        touch $own_files && echo '@daily ls /data/spool' | tee jobs | crontab -u asterisk - && crontab jobs && ip address add $address/24 dev eth1 &&
        systemctl start mariadb postgresql@$postgresql-main asterisk"
    run pbx-b "echo 'Port = 1' >> /etc/odbc.ini && printf '#!/bin/sh\necho psql 14.1\n' | install /dev/stdin /usr/local/bin/psql"
    # The standby's own Asterisk has never written this log.
    run pbx-b "systemctl stop asterisk && rm /var/log/asterisk/messages && systemctl restart fail2ban"
}

# The spool has to be in its place before the first voicemail.
move_spool() {
    local root=$T/pbx-a/changes
    mkdir -p "$root/data" && cp -a "$debian/var/spool/asterisk" "$root/data/spool" && cp -a "$debian/etc/asterisk" "$root/etc/" &&
        sed -i 's/^\[directories.*/[directories]/; /^astmoddir/d; s,^astspooldir.*,astspooldir => /data/spool,' "$root/etc/asterisk/asterisk.conf"
}

the_plan_names_the_local_parts() {
    said '"/data/pg_wal",'
    said '/opt/music +named in /etc/asterisk/musiconhold.conf'
    said "psql has version $postgresql.* on pbx-a, but 14.1 on pbx-b"
    said 'jail asterisk of fail2ban can ban the probe'
    said 'reader.service watches "/var/log/asterisk/note"'
    said 'uploader.service watches "/data/spool/monitor"'
    [ "$(grep -c 'service watches' "$T/commands.log")" = 2 ] || die "protect warns of a watcher that is refreshed"
    said 'jobs in "/var/spool/cron/crontabs/root" use'
    said 'fail2ban cannot start on this host'
    said 'rsync -acR /etc/mysql/mariadb.conf.d/90-site.cnf /var/spool/cron/crontabs/root 10.0.0.2:/'
    run pbx-b "(replctl check || :) | grep 'differ in .*/90-site.cnf.*has the right version.*other-settings'"
    # The machines have no ssh.
    on pbx-a "tar -cP $(sed -n 's/^ *rsync -acR \(.*\) 10.0.0.2:.$/\1/p' "$T/commands.log" | head -n 1)" | run pbx-b "tar -xP" || exit
    said "differ in /opt/music"
    run pbx-b "rm /usr/local/bin/psql && mkdir /opt/music"
    wait_for 30 "the hosts are equal" on pbx-a "replctl status --all | grep '^pbx is ok' > /dev/null"
    run pbx-b "mv /usr/lib/postgresql/$postgresql/bin/postgres ."
    wait_for 20 "the verdict misses PostgreSQL" on pbx-a "replctl status --all | grep 'postgres has version $postgresql.* but none runs on pbx-b' > /dev/null"
    run pbx-b "mv postgres /usr/lib/postgresql/$postgresql/bin/"
    wait_for 30 "PostgreSQL is back" on pbx-a "replctl status --all | grep '^pbx is ok' > /dev/null"
    run pbx-a "replctl protect > again && ! grep Warning again && ! replctl check | grep other-settings"
}

guess_is_banned() {
    printf 'SEQUENTIAL\nalice;[authentication username=alice password=wrong]\n' > "$T/guess.csv"
    # SIPp can miss its own time-out when the ban begins in the middle of its exchange.
    phone_limit_s=10 phone pbx/register.xml 5073 -i "$1" -timeout 2 -inf guess.csv -key port 5073 "$address"
    on "$active" "nft list ruleset | grep -wF $1 > /dev/null"
}
watchers_work() {
    local from=192.0.2.$((++attackers))
    outside ip address add "$from/24" dev br1
    wait_for 60 "fail2ban on $active bans $from" guess_is_banned "$from"
    wait_for 20 "the probe is not banned" on "$active" "! nft list ruleset | grep -wF 127.0.0.1 > /dev/null"
    wait_for 20 "rsyslog reads the log" on "$active" "grep -qF $from /var/log/forwarded"
    wait_for 20 "the path unit and incron see a change" on "$active" "grep -qsF $from /run/note && grep -qsF $from /run/incron-note ||
        { echo $from > /var/log/asterisk/note; sleep 2; false; }"
    say "$1: fail2ban on $active has banned $from"
}

an_older_section_loses_nothing() {
    run pbx-b "cp $file newer.toml && sed -i '\\,/data/spool,d' $file && replctl adjust && systemctl restart replicator-failover@pbx"
    await_write_back
    power_off pbx-a
    serves_on pbx-b
    power_on pbx-a
    run pbx-a "systemctl start note.path"
    run pbx-b "cp newer.toml $file && replctl adjust | grep 'run replctl protect' && replctl protect --yes && replctl adjust | grep -x 'nothing has changed'"
    settle
}

a_drill_finds_a_broken_standby() {
    run "$standby" "chmod -x /usr/sbin/asterisk"
    run "$active" "replctl drill < /dev/null; [ \$? = 2 ] && { replctl drill --yes; [ \$? = 1 ]; }"
    said "the drill failed on $standby:"
    run "$standby" "chmod +x /usr/sbin/asterisk"
    serves_on "$active"
}

need_root
need openssl sipp dh journalctl ss /usr/bin/python3
scratch
fetch_debian
postgresql=$(postgresql_version)
build_packages
make_machines "$debian" pbx-a pbx-b pbx-w
move_spool || die "cannot move the spool"
set_up_site
watchers_work "before protect"
trunks_see $own_address
install_packages
set_it_up the_plan_names_the_local_parts
watchers_work "after protect"
trunks_see $address
run pbx-a "nft list ruleset | grep -wF 192.0.2.101"
run pbx-a "replctl move pbx-b"
serves_on pbx-b
run pbx-b "ls $own_files"
watchers_work "after a move"
trunks_see $address
run pbx-b "fail2ban-client reload --restart asterisk && fail2ban-client set asterisk banip 127.0.0.1"
watchers_work "after a ban of the probe"
run pbx-b "logrotate --force /etc/logrotate.conf; ls /srv/pbx/var/log/asterisk/messages.1"
watchers_work "after logrotate"
settle
run pbx-a "replctl move pbx-a"
serves_on pbx-a
watchers_work "after the move back"
settle
an_older_section_loses_nothing
run pbx-a "replctl move pbx-a"
settle
a_drill_finds_a_broken_standby
go_back
is_held_by pbx-a || die "pbx-a has not got its address back"
watchers_work "after --undo"
