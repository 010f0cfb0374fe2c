#!/bin/bash
# Protects MariaDB, Redis with its package's settings, and an Asterisk whose init script does not wait
# for its end. Then the config lists only a target, and the servers are its members.
# RECORD=FILE saves the active host for the unit tests of the observers.
# shellcheck disable=SC2154,SC2034,SC2016
. "$(dirname "$0")/../lib.sh"
. "$here/audit/audit-site.sh"
# This site needs no container engine, so it takes the smaller Debian.
debian_name=asterisk
. "$here/asterisk/installed.sh"

failures=0
# expect SECONDS TEXT COMMAND...: a failure does not end the run, because the checks are independent
expect() {
    local began=$SECONDS
    until "${@:3}" >> "$T/commands.log" 2>&1; do
        ((SECONDS - began < $1)) || { say "FAILED: $2; $(grep -m 1 '^pbx is' "$T/status.log")"; failures=$((failures + 1)); return; }
        sleep 2
    done
    say "$2, after $((SECONDS - began)) s"
}
# write FILE: copies standard input to both hosts
write() {
    local n
    cat > "$T/${1##*/}"
    for n in pbx-a pbx-b; do put $n "${1%/*}" -m644 "$T/${1##*/}"; done
}
names_hung_redis() {
    run "$active" "systemctl kill -s STOP redis-server"
    expect 60 "$1" says "$active" "pbx is degraded*the database redis-server.service does not answer"
    run "$active" "systemctl kill -s CONT redis-server"
    find_roles
}

set_up_site
offer_package redis-server pbx-a pbx-b
write /etc/init.d/asterisk << 'END'
#!/bin/sh
### BEGIN INIT INFO
# Provides: asterisk
# Default-Start: 2 3 4 5
### END INIT INFO
case $1 in
    start) install -d -o asterisk /run/asterisk && /usr/sbin/asterisk -U asterisk ;;
    stop) (sleep 4 && kill "$(cat /run/asterisk/asterisk.pid)") & ;;
esac
END
write /etc/systemd/system/mariadb.service.d/order.conf << 'END'
[Service]
ExecStop=+-/bin/sh -c 'pgrep -cx asterisk > /run/left-at-stop'
END
# Notes the program that asks for the version.
write /usr/local/sbin/redis-server << 'END'
#!/bin/sh
cat /proc/$PPID/comm >> /run/replicator/askers
[ ! -e /run/other-release ] || exec echo v=99.0.0
exec /usr/bin/redis-server "$@"
END
both "dpkg -i redis-server/*.deb > /dev/null && rm /usr/lib/systemd/system/asterisk.service && install -m666 /dev/null /run/replicator/askers &&
    chmod +x /etc/init.d/asterisk /usr/local/sbin/redis-server && systemctl daemon-reload"
run pbx-a "systemctl enable --now mariadb redis-server && systemctl start asterisk"
wait_for 20 "Asterisk answers" answers_sip 192.0.2.11
run pbx-b "touch /run/other-release"
expect 0 "protect gets the standby's versions" on pbx-a "grep '99.0.0 on pbx-b' <(replctl protect --dry-run --address $address/24 --unit redis-server 2>&1)"
run pbx-b "rm /run/other-release"
run pbx-a "replctl protect --yes --address $address/24 --unit redis-server"
run pbx-b "replctl protect --yes"
find_roles
expect 0 "repld runs no server's program" on pbx-b "grep . /run/replicator/askers && ! grep -x repld /run/replicator/askers"
names_hung_redis "a hung database without a Unix socket is named"
move_to "$standby"
expect 0 "the database stops after Asterisk has ended" on "$active" "grep -x 0 /run/left-at-stop"

members=(mariadb.service redis-server.service asterisk.service agent.service)
printf '[Unit]\nWants=%s\n' "${members[*]}" | write /etc/systemd/system/pbx.target
for unit in "${members[@]}"; do printf '[Unit]\nPartOf=pbx.target\n' | write "/etc/systemd/system/$unit.d/part.conf"; done
# Only the running process shows that it needs /opt/agent.rules.
write /etc/systemd/system/agent.service << 'END'
[Service]
ExecStart=/bin/sh -c 'cd /opt && exec sleep infinity < agent.rules'
ExecStop=/bin/sh -c 'sleep 6; mountpoint /srv/pbx > /run/volume-at-stop'
END
echo 'allow 101' | write /opt/agent.rules
printf '[mysqld]\nbind-address=0.0.0.0\n' | write /etc/mysql/mariadb.conf.d/99-open.cnf
for n in "$active" "$standby"; do run "$n" "systemctl stop replicator-failover@pbx"; done
both "sed -i -e 's/^units = .*/units = [\"pbx.target\"]/' -e '/^essential/d' $file && systemctl daemon-reload && replctl adjust"
both "systemctl start replicator-failover@pbx"
find_roles
run "$active" "systemd-run --unit cache /usr/bin/redis-server --port 7000"
expect 10 "check names only the server that is no member" on "$active" \
    "grep other-server <(replctl check) > others; cat others; grep -q 7000/tcp others && ! grep -q 3306 others"
[ -z "${RECORD:-}" ] || on "$active" "bash -s pbx.target ${members[*]}" < "$here/audit/record-host" > "$RECORD"
run "$active" "systemctl stop cache"

run "$standby" "mv /opt/agent.rules ."
expect 30 "a standby without a member's file is named" says "$active" "pbx is degraded*/opt/agent.rules"
run "$standby" "mv agent.rules /opt && touch /run/other-release /usr/local/sbin/redis-server"
# repld must replace an observer that has ended.
run "$standby" 'for pid in $(pgrep -x -P "$(systemctl show -P MainPID repld@pbx)" repl-observer); do kill -9 $pid; done'
expect 30 "a standby with another release of a member is named" says "$active" "pbx is degraded*99.0.0"
run "$standby" "rm /run/other-release && touch /usr/local/sbin/redis-server"
names_hung_redis "a hung member is named"
move_to "$standby"
expect 10 "the volume stays until the members have stopped" on "$active" "grep 'is a mountpoint' /run/volume-at-stop"
((failures == 0)) || die "$failures checks have failed"
