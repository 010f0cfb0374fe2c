# shellcheck shell=bash disable=SC2154,SC2034
# A frozen PostgreSQL is reported, and so is a frozen MariaDB that refuses root's login.
pid=$(asterisk_pid "$active")
run "$active" "mariadb -e \"alter user root@localhost identified by 'test'\" && systemctl restart mariadb"
refusals() { on "$active" "journalctl -b _PID=\$(pidof mariadbd) | grep -c 'Access denied.*root'"; }
wait_for 30 "MariaDB refuses the login" refusals > /dev/null
serves "$active"
units="mariadb postgresql@$(postgresql_version)-main"
run "$active" "systemctl kill -s STOP $units"
for unit in $units; do
    wait_for 90 "the verdict names $unit" says "$active" "pbx is degraded*the database $unit.service does not answer"
done
before=$(refusals)
run "$active" "systemctl kill -s CONT $units"
serves "$active"
[ "$(refusals)" = "$before" ] || die "the refused login is repeated"
[ "$(asterisk_pid "$active")" = "$pid" ] || die "Asterisk was restarted"
run "$active" "! grep -E 'startup packet|SSL' /var/log/postgresql/*.log"
run "$active" "mariadb -ptest -e 'alter user root@localhost identified via unix_socket'"
