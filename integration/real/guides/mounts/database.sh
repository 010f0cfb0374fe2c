# shellcheck shell=bash disable=SC2154,SC2016
# Debian's PostgreSQL, with its own unit and under pgbench, loses no acknowledged row. Only the power
# cut makes it recover.
spoils_site
unit=postgresql@$(postgresql_version)-main
sql() { on "$1" "runuser -u postgres -- psql -qAtc '$2'" 2> /dev/null; }
run pbx-a "cp -a /var/lib/postgresql/. /srv/pbx/ && umount /srv/pbx"
for n in pbx-a pbx-b; do run $n "sed -i 's,/srv/pbx,/var/lib/postgresql,' /etc/fstab && systemctl daemon-reload"; done
rows=0 host=pbx-a
# uses_nbd_client HOST
uses_nbd_client() { [ "${client:-}" = nbd-client ] && [ "$1" = pbx-a ]; }
! uses_nbd_client pbx-a || run pbx-a "sed -i /replicator/d /etc/fstab && systemctl daemon-reload && $(nbd_client_lines 2)"

# serve_on HOST: with the helper, the unit pulls the mount in
serve_on() {
    host=$1
    if uses_nbd_client "$host"; then
        wait_for 30 "pbx-a is promoted" on pbx-a "$(nbd_client_lines 1)"
        run pbx-a "set -e; $(nbd_client_lines 3); $(nbd_client_lines 5 | sed 's,/srv/pbx,/var/lib/postgresql,')"
    fi
    wait_for 30 "PostgreSQL starts on $host" on "$host" "systemctl start $unit"
    wait_for 30 "PostgreSQL answers" sql "$host" "select 1"
}
load() { run "$host" "systemd-run -q --collect -p User=postgres pgbench -n -T 600 -R 50"; }
# acknowledge: commits a row, and checks that all earlier ones are there
acknowledge() {
    rows=$((rows + 1))
    [ "$(sql "$host" "insert into rows values ($rows); select count(*) from rows")" = $rows ] || die "row $rows, or an earlier one, is missing"
}
recoveries() { for n in pbx-a pbx-b; do on $n "cat /var/log/postgresql/*.log"; done | grep -c "automatic recovery in progress" || :; }
move() {
    if uses_nbd_client "$host"; then
        run "$host" "systemctl stop $unit && umount /var/lib/postgresql && nbd-client -d /dev/nbd0 && replctl demote"
    else
        run "$host" "systemctl stop var-lib-postgresql.mount"
    fi
    serve_on "$1" && load && acknowledge
}

serve_on pbx-a
run pbx-a "runuser -u postgres -- sh -c 'cd / && pgbench -q -i && psql -c \"create table rows (n int)\"'"
before=$(recoveries)
load && acknowledge
move pbx-b
reboot_machine pbx-b
serve_on pbx-a && load && acknowledge
run pbx-a "systemctl kill -s KILL repld@pbx"
acknowledge
wait_for 40 "the cluster is whole" is_ok
run pbx-a "replctl resize data 640MiB && until [ \$(blockdev --getsize64 /dev/replicator/pbx/data) = $((640 << 20)) ]; do sleep 0.2; done && resize2fs /dev/replicator/pbx/data"
for n in "${names[@]}"; do run "$n" "sed -i '/^size.*512MiB/s/512/640/' /etc/replicator/pbx.toml && replctl adjust"; done
acknowledge
reboot_machine pbx-c
acknowledge
reboot_guest
serve_on pbx-a && load && acknowledge
[ "$(recoveries)" = "$before" ] || die "PostgreSQL had to recover without a power cut"

say "after a power cut, only an admin takes the volume"
power_off pbx-a
refused pbx-b "dependency" "systemctl start $unit"
run pbx-b "mount /var/lib/postgresql"
serve_on pbx-b && acknowledge
